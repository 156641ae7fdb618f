"""Detects changes to definitions, comments, roles and settings that were made on only one side of a migration.

Logical replication does not carry these changes. The two servers can print the same definition differently, so the
check has two steps. When the migration begins, `store_baseline` stores a digest of each of the source's definitions. At
the cutover, `report_changes` finds those that have changed on the source since then, and compares only them with the
cluster's.

For a rollback, `report_additions` compares only names. Each difference is reported as a *loss*, which stops the command
unless the user accepts it.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from hashlib import blake2b
from typing import Final

from shardforge.migration import database, roles
from shardforge.migration.servers import Connection, Server
from shardforge.migration.sides import Sides
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified
from shardforge.sql.catalog.replication.moves import MOVE

KIND: Final = "definitions"
_JOIN_TABLE: Final = "JOIN pg_class c ON c.oid = {}".format
_PARTS: Final = (
    ("CASE WHEN relkind = 'S' THEN 'sequence' WHEN relkind IN ('v', 'm') THEN 'view' ELSE 'table' END",
     "concat(pg_get_userbyid(relowner), relacl, relrowsecurity, relforcerowsecurity, pg_get_expr(relpartbound, c.oid),"
     " CASE WHEN relkind = 'v' THEN reloptions END, CASE WHEN relkind IN ('v', 'm') THEN pg_get_viewdef(c.oid) END,"
     " (SELECT concat_ws(' ', seqincrement, seqmin, seqmax, seqcycle) FROM pg_sequence WHERE seqrelid = c.oid))",
     "pg_class c WHERE relkind IN ('r', 'p', 'v', 'm', 'S')"),
    ("'column ' || attname || ' of'",
     "concat(format_type(atttypid, atttypmod), attnotnull, attidentity, pg_get_expr(adbin, adrelid), attacl)",
     f"pg_attribute {_JOIN_TABLE('attrelid')} LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum"
     " WHERE attnum > 0 AND NOT attisdropped AND relkind IN ('r', 'p', 'c')"),
    ("'index ' || i.relname || ' of'", "pg_get_indexdef(indexrelid)",
     f"pg_index {_JOIN_TABLE('indrelid')} JOIN pg_class i ON i.oid = indexrelid WHERE indisvalid"),
    ("'constraint ' || conname || ' of'", "pg_get_constraintdef(k.oid)",
     f"pg_constraint k {_JOIN_TABLE('conrelid')} WHERE contype <> 'n' AND conparentid = 0"),
    ("'trigger ' || tgname || ' of'", "concat(pg_get_triggerdef(t.oid), tgenabled)",
     f"pg_trigger t {_JOIN_TABLE('tgrelid')} WHERE NOT tgisinternal AND tgparentid = 0 AND tgname !~ '^{MOVE}'"),
    ("'rule ' || rulename || ' of'", "pg_get_ruledef(r.oid)",
     f"pg_rewrite r {_JOIN_TABLE('ev_class')} WHERE rulename <> '_RETURN'"),
    ("'policy ' || polname || ' of'",
     "concat(polcmd, polpermissive, polroles::regrole[],"
     " pg_get_expr(polqual, c.oid), pg_get_expr(polwithcheck, c.oid))",
     f"pg_policy {_JOIN_TABLE('polrelid')} WHERE true"),
)  # fmt: skip
"""For each part of a relation, the SQL for its description, its definition, and the FROM clause that lists it."""
_BY_NAME: Final = (
    ("extension", "pg_extension", "ext"),
    ("collation", "pg_collation", "coll"),
    ("operator", "pg_operator", "opr"),
    ("text search configuration", "pg_ts_config", "cfg"),
    ("text search dictionary", "pg_ts_dict", "dict"),
)
"""The kinds of object that are compared by name only, each with its catalog and that catalog's column prefix."""


def _not_in_extension(catalog: str) -> str:
    """Return a condition that excludes the object `c` if it belongs to an extension.

    Each server installs an extension from its own files.
    """
    kinds = "'e'" if catalog == "pg_class" else "'e', 'i'"  # constructors and casts belong to their range type
    return f"c.oid NOT IN (SELECT objid FROM pg_depend WHERE deptype IN ({kinds}) AND classid = '{catalog}'::regclass)"


def _of_users(namespace: str, catalog: str) -> str:
    schemas = f"SELECT oid FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema$|{MOVE}$)'"
    return f"c.{namespace} IN ({schemas}) AND {_not_in_extension(catalog)}"


_QUERIES: Final = (
    *(
        f"SELECT c.relnamespace, c.relname, {what}, {text} FROM {where} AND {_of_users('relnamespace', 'pg_class')}"
        for what, text, where in _PARTS
    ),
    f"""SELECT pronamespace, proname, 'routine of (' || oidvectortypes(proargtypes) || ')',
            concat(pg_get_userbyid(proowner), proacl, CASE WHEN prokind <> 'a' THEN pg_get_functiondef(c.oid) END)
        FROM pg_proc c WHERE {_of_users("pronamespace", "pg_proc")}""",
    # A domain's NOT VALID checks are added on the cluster only at the cutover.
    f"""SELECT typnamespace, typname, 'type', concat(typnotnull, typdefault,
                (SELECT array_agg(enumlabel ORDER BY enumsortorder) FROM pg_enum WHERE enumtypid = c.oid),
                (SELECT array_agg(pg_get_constraintdef(k.oid) ORDER BY conname) FROM pg_constraint k
                    WHERE contypid = c.oid AND contype = 'c' AND convalidated))
        FROM pg_type c WHERE typtype IN ('c', 'd', 'e', 'r')
            AND typrelid NOT IN (SELECT oid FROM pg_class WHERE relkind <> 'c')
            AND {_of_users("typnamespace", "pg_type")}""",
    f"""SELECT c.oid, NULL, 'schema', concat(pg_get_userbyid(nspowner), nspacl)
        FROM pg_namespace c WHERE {_of_users("oid", "pg_namespace")}""",
    *(
        f"SELECT {prefix}namespace, {prefix}name, '{what}', '' FROM {catalog} c"
        f" WHERE {_of_users(f'{prefix}namespace', catalog)}"
        for what, catalog, prefix in _BY_NAME
    ),
)
_RIGHTS: Final = """(
    SELECT array_agg(concat_ws(' ', grantee::regrole, privilege_type, is_grantable)
        ORDER BY grantee::regrole::text COLLATE "C", privilege_type COLLATE "C", is_grantable)
    FROM aclexplode(CASE WHEN cardinality(acl) > 0 THEN acl END))"""
_DATABASE_QUERIES: Final = (
    f"""SELECT 0, NULL, 'rights on', concat(pg_get_userbyid(datdba), {_RIGHTS})
        FROM (SELECT datdba, coalesce(datacl, acldefault('d', datdba)) AS acl
            FROM pg_database WHERE datname = current_database()) d""",
    f"""SELECT defaclnamespace, NULL, concat('default privileges of ', pg_get_userbyid(defaclrole), ' for ',
            CASE defaclobjtype WHEN 'r' THEN 'tables' WHEN 'S' THEN 'sequences' WHEN 'f' THEN 'routines'
                WHEN 'T' THEN 'types' WHEN 'n' THEN 'schemas' ELSE 'large objects' END, ' in'), {_RIGHTS}::text
        FROM (SELECT *, defaclacl AS acl FROM pg_default_acl) d""",
    f"""SELECT 0, NULL, concat('cast from ', castsource::regtype, ' to ', casttarget::regtype, ' in'),
            concat(castfunc::regprocedure, castcontext, castmethod)
        FROM pg_cast c WHERE oid >= {FIRST_USER_OID} AND {_not_in_extension("pg_cast")}""",
    f"""SELECT 0, NULL, concat('event trigger ', evtname, ' of'),
            concat(evtevent, evtfoid::regproc, evtenabled, evttags)
        FROM pg_event_trigger c WHERE {_not_in_extension("pg_event_trigger")}""",
)
"""Like `_QUERIES`, for objects that do not have to belong to a schema."""

_COMMENTED: Final = (
    ("pg_class", "c.relnamespace, c.relname",
     "(SELECT ' column ' || attname || ' of' FROM pg_attribute WHERE attrelid = c.oid AND attnum = objsubid)"),
    ("pg_proc", "c.pronamespace, c.proname", "' routine of (' || oidvectortypes(proargtypes) || ')'"),
    ("pg_type", "c.typnamespace, c.typname", "' type'"),
    ("pg_namespace", "c.oid, NULL", "' schema'"),
    ("pg_constraint", "c.connamespace, (SELECT relname FROM pg_class WHERE oid = conrelid)",
     "' constraint ' || conname || ' of'"),
)  # fmt: skip
"""The catalogs whose comments applications read, each with SQL for the object's name and the part's description."""
_COMMENTS: Final = tuple(
    f"""SELECT {name}, concat('comment on', {what}), description
        FROM pg_description JOIN {catalog} c ON c.oid = objoid AND classoid = '{catalog}'::regclass
        WHERE {_of_users(name[2:].partition(",")[0], catalog)}"""
    for catalog, name, what in _COMMENTED
)

_Digests = dict[str, dict[str, str]]
"""A digest of each definition, keyed by object name and then by the description of the part."""


def _described(queries: Iterable[str], server: Server) -> Iterator[tuple[str, str, str]]:
    schemas = dict(server.rows("SELECT oid, nspname FROM pg_namespace"))
    for query in queries:
        for oid, name, what, text in server.rows(query):
            holder = quote_identifier(schemas[oid]) if oid else "the database"
            yield quote_qualified(schemas[oid], name) if name else holder, what, text or ""


_READERS: Final[dict[str, Callable[[Server], Iterator[tuple[str, str, str]]]]] = {
    KIND: partial(_described, (*_QUERIES, *_DATABASE_QUERIES)),
    "comments": partial(_described, _COMMENTS),
    "roles": roles.described,
    "settings": database.described_settings,
}
"""For each kind of loss, a function that yields (object name, description of the part, definition) for a server."""


def _digests(server: Server, kind: str) -> _Digests:
    found: _Digests = {}
    for name, what, text in _READERS[kind](server):
        found.setdefault(name, {})[what] = blake2b(text.encode(), digest_size=8).hexdigest()
    return found


def digests_of(server: Server) -> dict[str, _Digests]:
    """Return digests of a server's current definitions, comments, roles and settings."""
    return {kind: _digests(server, kind) for kind in _READERS}


def store_baseline(connection: Connection, digests: dict[str, _Digests]) -> None:
    """Store the digests of the source's definitions as of the start of the migration."""
    connection.execute(f"INSERT INTO {MOVE}.defined VALUES (%s)", [json.dumps(digests)])


def report_changes(sides: Sides) -> None:
    """Report objects created, altered or dropped on the source during the migration, unless the cluster matches."""
    stored = sides.target.value(f"SELECT digests FROM {MOVE}.defined")  # earlier releases did not store digests
    baseline: dict[str, _Digests] = json.loads(stored) if stored else {KIND: {}}
    for kind, digests in baseline.items():
        before, now = _flat(sides, kind, digests), _flat(sides, kind, _digests(sides.source, kind))
        changed = sorted({what for what, _ in before.items() ^ now.items()})
        here = _flat(sides, kind, _digests(sides.target, kind)) if changed else {}
        for what in changed:
            # Each server salts a new password differently, so any password change on the cluster counts as a match.
            is_salted = what.startswith(roles.PASSWORD) and what in now and here.get(what) != before.get(what)
            if is_salted or here.get(what) == now.get(what):
                continue
            if what.startswith(roles.LOGIN) and what not in now:  # users revoke LOGIN to stop writes to the source
                sides.say(f"Note: the {what} was revoked on the source, but is kept on the cluster.")
            else:
                sides.losses.add(kind, f"{what} has changed on the source, and differs on the cluster")


def report_additions(sides: Sides) -> None:
    """Report the objects that exist on the cluster but not in the old database."""
    here, there = (_flat(sides, KIND, _digests(server, KIND)) for server in (sides.target, sides.source))
    for what in sorted(here.keys() - there.keys()):
        sides.losses.add(KIND, f"the old database has no {what}")


def _flat(sides: Sides, kind: str, digests: _Digests) -> dict[str, str]:
    """Flatten the digests, omitting excluded objects and tables that exist on only one side.

    A missing table is reported by a separate error, with its own option.
    """
    if kind in (KIND, "comments"):
        omitted = (sides.there.keys() ^ sides.here.keys()) | sides.left_out.schemas
        digests = {name: parts for name, parts in sides.left_out.others(digests).items() if name not in omitted}
    return {f"{what} {name}": digest for name, parts in digests.items() for what, digest in parts.items()}
