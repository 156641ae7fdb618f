"""Finds the changes of the schema that one side has and the other lacks, since no subscription carries them.

The two servers may print one definition differently. So only those are compared that the source has changed since the
move began, and the way back compares only names.
"""

from __future__ import annotations

import json
from hashlib import blake2b
from typing import Final

from shardforge.migration.servers import Connection, Server
from shardforge.migration.sides import Sides
from shardforge.sql.catalog.quoting import quote_qualified
from shardforge.sql.catalog.replication.moves import MOVE

KIND: Final = "definitions"
_OF_TABLE: Final = "JOIN pg_class c ON c.oid = {}".format
_PARTS: Final = (
    ("CASE WHEN relkind = 'S' THEN 'sequence' WHEN relkind IN ('v', 'm') THEN 'view' ELSE 'table' END",
     "concat(relacl, relrowsecurity, relforcerowsecurity,"
     " CASE WHEN relkind IN ('v', 'm') THEN pg_get_viewdef(c.oid) END)",
     "pg_class c WHERE relkind IN ('r', 'p', 'v', 'm', 'S')"),
    ("'column ' || attname || ' of'",
     "concat(format_type(atttypid, atttypmod), attnotnull, pg_get_expr(adbin, adrelid), attacl)",
     f"pg_attribute {_OF_TABLE('attrelid')} LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum"
     " WHERE attnum > 0 AND NOT attisdropped AND relkind IN ('r', 'p')"),
    ("'index ' || i.relname || ' of'", "pg_get_indexdef(indexrelid)",
     f"pg_index {_OF_TABLE('indrelid')} JOIN pg_class i ON i.oid = indexrelid WHERE indisvalid"),
    ("'constraint ' || conname || ' of'", "pg_get_constraintdef(k.oid)",
     f"pg_constraint k {_OF_TABLE('conrelid')} WHERE contype <> 'n' AND conparentid = 0"),
    ("'trigger ' || tgname || ' of'", "concat(pg_get_triggerdef(t.oid), tgenabled)",
     f"pg_trigger t {_OF_TABLE('tgrelid')} WHERE NOT tgisinternal AND tgparentid = 0 AND tgname !~ '^{MOVE}'"),
    ("'rule ' || rulename || ' of'", "pg_get_ruledef(r.oid)",
     f"pg_rewrite r {_OF_TABLE('ev_class')} WHERE rulename <> '_RETURN'"),
    ("'policy ' || polname || ' of'",
     "concat(polcmd, polpermissive, polroles::regrole[],"
     " pg_get_expr(polqual, c.oid), pg_get_expr(polwithcheck, c.oid))",
     f"pg_policy {_OF_TABLE('polrelid')} WHERE true"),
)  # fmt: skip
"""The words for a part of a relation, its definition, and where it is listed."""


def _of_users(namespace: str, catalog: str) -> str:
    """A condition on the object `c`. Each server has its own files for an extension."""
    schemas = f"SELECT oid FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema$|{MOVE}$)'"
    kinds = "'e'" if catalog == "pg_class" else "'e', 'i'"  # constructors come with their range types
    members = f"SELECT objid FROM pg_depend WHERE deptype IN ({kinds}) AND classid = '{catalog}'::regclass"
    return f"c.{namespace} IN ({schemas}) AND c.oid NOT IN ({members})"


_QUERIES: Final = (
    *(
        f"SELECT c.relnamespace, c.relname, {what}, {text} FROM {where} AND {_of_users('relnamespace', 'pg_class')}"
        for what, text, where in _PARTS
    ),
    f"""SELECT pronamespace, proname, 'routine of (' || oidvectortypes(proargtypes) || ')', concat(proacl,
            CASE WHEN prokind <> 'a' THEN pg_get_functiondef(c.oid) END)
        FROM pg_proc c WHERE {_of_users("pronamespace", "pg_proc")}""",
    f"""SELECT typnamespace, typname, 'type',
            concat((SELECT array_agg(enumlabel ORDER BY enumsortorder) FROM pg_enum WHERE enumtypid = c.oid))
        FROM pg_type c WHERE typtype IN ('c', 'd', 'e', 'r')
            AND typrelid NOT IN (SELECT oid FROM pg_class WHERE relkind <> 'c')
            AND {_of_users("typnamespace", "pg_type")}""",
)

_Digests = dict[str, dict[str, str]]
"""A digest of each definition, by the name of its object and the words for its part."""


def digests_of(server: Server) -> _Digests:
    """The definitions that a server has now."""
    schemas = dict(server.rows("SELECT oid, nspname FROM pg_namespace"))
    found: _Digests = {}
    for query in _QUERIES:
        for schema, name, what, text in server.rows(query):
            digest = blake2b((text or "").encode(), digest_size=8).hexdigest()
            found.setdefault(quote_qualified(schemas[schema], name), {})[what] = digest
    return found


def note_beginning(connection: Connection, digests: _Digests) -> None:
    """Store the source's definitions as the move has copied them."""
    connection.execute(f"INSERT INTO {MOVE}.defined VALUES (%s)", [json.dumps(digests)])


def report_changes(sides: Sides) -> None:
    """Report what the source has created, altered or dropped since the move began, unless the cluster has too."""
    before = _flat(sides, json.loads(sides.target.value(f"SELECT digests FROM {MOVE}.defined") or "{}"))
    now = _flat(sides, digests_of(sides.source))
    if changed := {what for what, _ in before.items() ^ now.items()}:
        here = _flat(sides, digests_of(sides.target))
        for what in sorted(changed):
            if here.get(what) != now.get(what):
                sides.losses.add(KIND, f"{what} has changed at the source, and differs here")


def report_additions(sides: Sides) -> None:
    """Report what the cluster has and the old database lacks."""
    for what in sorted(_flat(sides, digests_of(sides.target)).keys() - _flat(sides, digests_of(sides.source)).keys()):
        sides.losses.add(KIND, f"the old database has no {what}")


def _flat(sides: Sides, digests: _Digests) -> dict[str, str]:
    """Without what is left out. A table that one side lacks has its own error and option."""
    apart = sides.there.keys() ^ sides.here.keys()
    moving = (item for item in sides.left_out.others(digests).items() if item[0] not in apart)
    return {f"{what} {name}": digest for name, parts in moving for what, digest in parts.items()}
