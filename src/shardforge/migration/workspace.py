"""Manages the *workspace*: the schema on the cluster that holds a migration's state, and its tracking triggers.

Each comparison round stores a *proof* for every table that was equal on both sides, so that the next round needs to
compare only the changes. Triggers record two things between rounds:

- Which tables are *disturbed*: something other than the subscription may have written to them, so their proofs are
  invalid.
- The rows that the subscription adds to or removes from tables without a key. These give the change in a table's
  digest, the sum of its row hashes.

Triggers are used instead of a replication slot on the cluster. A slot would report changes only after scanning all
tables, and the cutover cannot wait for that.
"""

from __future__ import annotations

import json
import re
from collections import Counter, defaultdict
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.migration.rows import drop_not_valid_checks, hash_of
from shardforge.migration.servers import TEXT_FORMS, Connection, Server
from shardforge.migration.tables import Table, relations_of, with_descendants
from shardforge.sql.catalog.replication.moves import DROP_TRIGGERS, MOVE

_TRIGGER: Final = f"() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER {' '.join(TEXT_FORMS)} AS"
CREATE: Final = f"""
    CREATE SCHEMA IF NOT EXISTS {MOVE};
    CREATE TABLE IF NOT EXISTS {MOVE}.compared (snapshot text, proofs text);
    CREATE TABLE IF NOT EXISTS {MOVE}.defined (digests text);
    CREATE TABLE IF NOT EXISTS {MOVE}.applied (relation oid, sign int, texts text[]);
    CREATE TABLE IF NOT EXISTS {MOVE}.disturbed (relation oid);
    CREATE TABLE IF NOT EXISTS {MOVE}.checks (of_domain bool, statements text)"""
DROP: Final = f"DROP SCHEMA IF EXISTS {MOVE} CASCADE"
_FUNCTIONS: Final = f"""
    CREATE OR REPLACE FUNCTION {MOVE}.note_stranger{_TRIGGER} $$BEGIN
        INSERT INTO {MOVE}.disturbed VALUES (TG_RELID);
        RETURN NULL;
    END$$;
    CREATE OR REPLACE FUNCTION {MOVE}.note_rows{_TRIGGER} $$BEGIN
        IF TG_OP <> 'INSERT' THEN
            INSERT INTO {MOVE}.applied SELECT TG_RELID, -1, array_agg(ROW(r.*)::text) FROM old_rows r;
        END IF;
        IF TG_OP <> 'DELETE' THEN
            INSERT INTO {MOVE}.applied SELECT TG_RELID, 1, array_agg(ROW(r.*)::text) FROM new_rows r;
        END IF;
        RETURN NULL;
    END$$"""
_WHEN: Final = "FOR EACH STATEMENT WHEN (pg_catalog.current_setting('application_name')"
_NOTE_ROWS: Final = f"{_WHEN} = '{MOVE}') EXECUTE FUNCTION {MOVE}.note_rows()"
_COMMON_TRIGGERS: Final = {
    f"{MOVE}_stranger": "INSERT OR UPDATE OR DELETE OR TRUNCATE ON {}"
    f" {_WHEN} <> '{MOVE}') EXECUTE FUNCTION {MOVE}.note_stranger()"
}
_KEYLESS_TRIGGERS: Final = _COMMON_TRIGGERS | {
    f"{MOVE}_insert": f"INSERT ON {{}} REFERENCING NEW TABLE new_rows {_NOTE_ROWS}",
    f"{MOVE}_update": f"UPDATE ON {{}} REFERENCING OLD TABLE old_rows NEW TABLE new_rows {_NOTE_ROWS}",
    f"{MOVE}_delete": f"DELETE ON {{}} REFERENCING OLD TABLE old_rows {_NOTE_ROWS}",
}
_FIELD: Final = re.compile(r'[(,]((?:"[^"]*+")++|[^,)]*+)')


class Proof(NamedTuple):
    """A record that a table was equal on both sides."""

    definitions: str
    """A hash of the table's definition and relfilenode on both sides at that time."""
    ahead: int
    """The cluster's digest minus the source's at that time, or 0 for a table with a key.

    The difference comes from transactions that the cluster had applied, but that committed after the source's snapshot.
    """


def exists(target: Server) -> bool:
    """Whether a migration was started and not finished. Migrations started by release 0.3.0 have no such schema."""
    return bool(target.rows("SELECT FROM pg_namespace WHERE nspname = %s", [MOVE]))


def remove(connection: Connection) -> None:
    """Remove the workspace in the connection's open transaction, ending the migration.

    Raises: 55000 if a table was disturbed since the last comparison.
    """
    connection.execute(DROP_TRIGGERS)  # waits for concurrent writers
    if disturbed(connection):
        raise QueryError(
            "another session has written to the cluster's tables",
            "55000",
            hint="Stop those writes, and run --finish again.",
        )
    restore_checks(connection, of_domains=True)
    connection.execute(DROP)


# ---- constraints -------------------------------------------------------------------------------------


def postpone_checks(connection: Connection, tables: Collection[str]) -> None:
    """Drop the NOT VALID constraints so that they cannot fail a copy, and save them for `restore_checks`."""
    with connection.transaction():
        for check in drop_not_valid_checks(connection, tables):
            connection.execute(f"INSERT INTO {MOVE}.checks VALUES (%s, %s)", check)


def restore_checks(connection: Connection, *, of_domains: bool) -> None:
    """Recreate the saved constraints.

    Domain constraints are restored only at the cutover, because a replicated update assigns every column of its row.
    """
    with connection.transaction():
        taken = f"DELETE FROM {MOVE}.checks WHERE %s OR NOT of_domain RETURNING statements"
        for (statements,) in connection.execute(taken, [of_domains]).fetchall():
            connection.execute(statements.encode())


# ---- changes -----------------------------------------------------------------------------------------


def watch(target: Server, tables: Mapping[str, Table]) -> None:
    """Create the missing tracking triggers for these tables, and mark each table that lacked one as disturbed."""
    present: dict[int, set[str]] = defaultdict(set)
    for oid, name in target.rows("SELECT tgrelid, tgname FROM pg_trigger WHERE tgenabled = 'A'"):
        present[oid].add(name)
    here, parents_query = relations_of(target, "relkind IN ('r', 'p')"), "SELECT inhrelid, inhparent FROM pg_inherits"
    # A statement fires only the triggers of the table that it names, which can be an ancestor.
    watched = with_descendants((here[name] for name in tables), target.rows(parents_query))
    work = []
    for name, oid in here.items():
        triggers = _KEYLESS_TRIGGERS if name in tables and tables[name].key is None else _COMMON_TRIGGERS
        if oid in watched and triggers.keys() - present[oid]:
            create_triggers = "".join(
                f"CREATE OR REPLACE TRIGGER {trigger} AFTER {text.format(name)};"
                f" ALTER TABLE ONLY {name} ENABLE ALWAYS TRIGGER {trigger}; "
                for trigger, text in triggers.items()
            )
            work.append(f"{create_triggers}INSERT INTO {MOVE}.disturbed VALUES ({oid})")
    for statements in [_FUNCTIONS, *work] if work else ():  # taking one lock at a time avoids deadlock with the applier
        target.rows(statements)


def unwatch(target: Server, tables: Collection[str]) -> None:
    """Drop the triggers of tables that are about to be copied. Otherwise they would record every copied row."""
    watched = relations_of(target, f"c.oid IN (SELECT tgrelid FROM pg_trigger WHERE tgname ~ '^{MOVE}')")
    for name in watched.keys() & tables:
        target.rows("; ".join(f"DROP TRIGGER IF EXISTS {trigger} ON {name}" for trigger in _KEYLESS_TRIGGERS))


def disturbed(connection: Connection) -> set[int]:
    """Return the tables that anything but the subscription may have written to since the last comparison."""
    oids = [oid for (oid,) in connection.execute(f"SELECT DISTINCT relation FROM {MOVE}.disturbed")]
    return with_descendants(oids, connection.execute("SELECT inhparent, inhrelid FROM pg_inherits").fetchall())


def growth(connection: Connection, tables: Mapping[str, Table], here: Mapping[str, Table]) -> Counter[int]:
    """Return what the subscription has added to the digest of each table without a key, by its OID on the cluster."""
    columns = {here[name].oid: ([one.name for one in here[name].columns], tables[name].written) for name in tables}
    found: Counter[int] = Counter()
    with connection.cursor().copy(f"COPY (SELECT relation, sign, unnest(texts) FROM {MOVE}.applied) TO STDOUT") as copy:
        copy.set_types(["oid", "int4", "text"])
        for oid, sign, text in copy.rows():
            if oid in columns:
                names, compared = columns[oid]
                found[oid] += sign * hash_of(compared, dict(zip(names, _fields(text), strict=False)))
    return found


def _fields(record: str) -> list[str | None]:
    found = _FIELD.findall(record)
    return [one[1:-1].replace('""', '"').replace("\\\\", "\\") if one[:1] == '"' else one or None for one in found]


# ---- proofs ------------------------------------------------------------------------------------------


def proofs(connection: Connection) -> tuple[str, dict[str, Proof]]:
    """Return the source's snapshot from the last comparison, and the tables that were equal in it."""
    snapshot, text = connection.execute(f"SELECT snapshot, proofs FROM {MOVE}.compared").fetchone() or ("", "{}")
    return snapshot, {name: Proof(*proof) for name, proof in json.loads(text).items()}


def store_proofs(connection: Connection, snapshot: str, found: Mapping[str, Proof]) -> None:
    """Replace the proofs, and delete the tracked changes that are visible in the connection's snapshot."""
    connection.execute(f"DELETE FROM {MOVE}.compared; DELETE FROM {MOVE}.applied; DELETE FROM {MOVE}.disturbed")
    connection.execute(f"INSERT INTO {MOVE}.compared VALUES (%s, %s)", [snapshot, json.dumps(found)])
