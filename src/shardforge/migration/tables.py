"""Reads the tables of a database from its catalog, with their columns, keys and replica identities."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Final, NamedTuple

from shardforge.migration.servers import Server
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified
from shardforge.sql.catalog.replication.moves import INSERTS, MOVE

UNDUMPED: Final = """
    SELECT objid FROM pg_depend JOIN pg_extension e ON e.oid = refobjid
    WHERE classid = 'pg_class'::regclass AND deptype = 'e' AND (objid = ANY (extconfig)) IS NOT TRUE"""
"""The extension members whose contents are not dumped, and come only from the extension's script."""
RELATIONS: Final = (
    "pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace"
    f" WHERE n.nspname !~ '^pg_' AND n.nspname NOT IN ('information_schema', '{MOVE}')"
    f" AND c.oid NOT IN ({UNDUMPED})"
)
"""The FROM and WHERE clauses that select the relations with user data."""
SENDS_GENERATED_SINCE: Final = 18
_TABLES: Final = f"""
    SELECT c.oid, nspname, relname, relfilenode, relpersistence = 'p', relreplident, relhasrules
    FROM {RELATIONS} AND relkind = 'r' ORDER BY 2, 3"""
_COLUMNS: Final = """
    SELECT attrelid, attnum, attname, format_type(atttypid, atttypmod), attgenerated, attnotnull FROM pg_attribute
    WHERE attrelid = ANY (%s::oid[]) AND attnum > 0 AND NOT attisdropped ORDER BY attnum"""
_INDEXES: Final = """
    SELECT indrelid, relname, indkey::text, indclass::text, indisprimary, indisreplident, indimmediate,
        indisunique AND indimmediate AND indisvalid AND indpred IS NULL AND indexprs IS NULL
    FROM pg_index JOIN pg_class c ON c.oid = indexrelid
    WHERE indrelid = ANY (%s::oid[]) AND (indisunique OR indisexclusion) ORDER BY NOT indisprimary, relname"""
_NEED_UNLOGGED: Final = """
    SELECT conrelid FROM pg_constraint JOIN pg_class c ON c.oid = confrelid
    WHERE relpersistence = 'u' AND conrelid <> confrelid"""
_CLASSES: Final = "SELECT c.oid::text, nspname FROM pg_opclass c JOIN pg_namespace n ON n.oid = opcnamespace"


class Column(NamedTuple):
    """A column of a table."""

    number: int
    name: str
    type: str
    generated: str
    """pg_attribute.attgenerated."""
    not_null: bool


class Key(NamedTuple):
    """An index that could be a replica identity."""

    name: str
    columns: tuple[Column, ...]
    operators: tuple[str, ...]
    """The equality operator of each column, qualified because an extension's operators are not on the search path."""
    primary: bool
    chosen: bool
    """Whether it was selected with REPLICA IDENTITY USING INDEX."""


class Table(NamedTuple):
    """A table or a partition."""

    name: str
    """The schema-qualified, quoted name."""
    oid: int
    storage: int
    logged: bool
    columns: tuple[Column, ...]
    keys: tuple[Key, ...]
    identity: str
    """pg_class.relreplident."""
    can_be_full: bool
    """Whether REPLICA IDENTITY FULL can be published. With a virtual column, the source would reject updates."""
    skips_conflicts: bool
    """Whether it allows ON CONFLICT DO NOTHING."""
    can_be_logged: bool = True
    """False if one of its foreign keys references another unlogged table, which makes SET LOGGED fail."""

    @property
    def key(self) -> Key | None:
        """The key that the WAL records for each changed row."""
        logged = (key for key in self.keys if {"d": key.primary, "i": key.chosen, "f": True}.get(self.identity))
        return next(logged, None)

    @property
    def identified(self) -> bool:
        """Whether it has a replica identity, without which updates and deletes cannot be published."""
        return self.can_be_full if self.identity == "f" else self.key is not None

    @property
    def publication(self) -> str | None:
        """The name of the publication that replicates the table, or None if the table is copied at the cutover.

        `MOVE` publishes all changes, and `INSERTS` is for tables without a replica identity.
        """
        if not self.logged:
            return None
        return MOVE if self.identified else INSERTS if self.skips_conflicts else None

    @property
    def written(self) -> list[str]:
        """The names of the columns that are copied and compared."""
        return [column.name for column in self.columns if not column.generated]


def tables_of(server: Server) -> dict[str, Table]:
    """Return the user tables by name."""
    tables = server.rows(_TABLES)
    oids, schemas = [row[0] for row in tables], dict(server.rows(_CLASSES))
    sent = ("", "s") if server.version >= SENDS_GENERATED_SINCE else ("",)
    columns: dict[int, dict[str, Column]] = defaultdict(dict)
    for oid, number, *facts in server.rows(_COLUMNS, [oids]):
        columns[oid][str(number)] = Column(number, *facts)
    keys: dict[int, list[Key]] = defaultdict(list)
    immediate: dict[int, list[bool]] = defaultdict(list)
    for oid, name, numbers, classes, primary, chosen, is_immediate, plain in server.rows(_INDEXES, [oids]):
        immediate[oid].append(is_immediate)
        operators = tuple(f"OPERATOR({quote_identifier(schemas.get(one, 'pg_catalog'))}.=)" for one in classes.split())
        parts = tuple(columns[oid][number] for number in numbers.split()[: len(operators)]) if plain else ()
        if parts and all(part.not_null and part.generated in sent for part in parts):
            keys[oid].append(Key(name, parts, operators, primary, chosen))
    need_unlogged = {oid for (oid,) in server.rows(_NEED_UNLOGGED)}
    found = (
        Table(
            quote_qualified(schema, name),
            oid,
            storage,
            logged,
            tuple(columns[oid].values()),
            tuple(keys[oid]),
            identity,
            can_be_full=all(column.generated != "v" for column in columns[oid].values()),
            skips_conflicts=all(is_immediate and not has_rules for is_immediate in immediate[oid]),
            can_be_logged=oid not in need_unlogged,
        )
        for oid, schema, name, storage, logged, identity, has_rules in tables
    )
    return {table.name: table for table in found}


def relations_of(server: Server, condition: str) -> dict[str, int]:
    """Return the names and OIDs of the user relations that satisfy a condition on `pg_class c`, oldest first."""
    rows = server.rows(f"SELECT nspname, relname, c.oid FROM {RELATIONS} AND ({condition}) ORDER BY c.oid")
    return {quote_qualified(schema, name): oid for schema, name, oid in rows}


def with_descendants[T](roots: Iterable[T], edges: list[tuple[T, T]]) -> set[T]:
    """Return `roots` and all their descendants, given the (parent, child) pairs in `edges`."""
    found = set(roots)
    while more := {child for parent, child in edges if parent in found} - found:
        found |= more
    return found
