"""Reads what the tenant commands need from a database's catalog. Its queries need an empty `search_path`."""

from __future__ import annotations

import re
from collections import defaultdict
from typing import Final, NamedTuple

from shardforge.migration.servers import Connection
from shardforge.migration.tables import RELATIONS
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified
from shardforge.sql.stored.layouts import shard_key_names

type Names = tuple[str, ...]

INTEGERS: Final = ("smallint", "integer", "bigint")
_TABLES: Final = f"""
    SELECT c.oid, nspname, relname, relkind, relispartition, reloptions FROM {RELATIONS}
    AND (relkind IN ('r', 'p') OR relkind = 'm' AND relispopulated) ORDER BY 2, 3"""
_COLUMNS: Final = """
    SELECT attrelid, attnum, attname, atttypid, format_type(atttypid, atttypmod), attnotnull, attgenerated <> '',
        pg_get_serial_sequence(attrelid::regclass::text, attname)
    FROM pg_attribute WHERE attrelid = ANY (%s::oid[]) AND attnum > 0 AND NOT attisdropped ORDER BY attnum"""
_DEFAULTS: Final = "SELECT adrelid, adnum, pg_get_expr(adbin, adrelid) FROM pg_attrdef"
_NEXTVAL: Final = re.compile(r"nextval\('((?:[^']|'')*)'::regclass\)")
_TYPES: Final = """
    SELECT t.oid, typbasetype, format_type(t.oid, -1),
        CASE WHEN typtype = 'b' AND typcategory <> 'A' THEN nspname::text ELSE 'pg_catalog' END
    FROM pg_type t JOIN pg_namespace n ON n.oid = typnamespace"""
_PRIMARY_KEYS: Final = "SELECT conrelid, conkey FROM pg_constraint WHERE contype = 'p'"
_FOREIGN_KEYS: Final = """
    SELECT conname, conrelid, conkey, confrelid, confkey, confmatchtype = 'f', confdeltype IN ('n', 'd'),
        pg_get_constraintdef(oid) NOT LIKE '% NOT ENFORCED'
    FROM pg_constraint WHERE contype = 'f' AND conparentid = 0 ORDER BY conname, conrelid"""
_READS: Final = """
    SELECT DISTINCT ev_class, refobjid FROM pg_depend JOIN pg_rewrite r ON r.oid = objid
    WHERE classid = 'pg_rewrite'::regclass AND refclassid = 'pg_class'::regclass AND ev_type = '1'
        AND refobjid <> ev_class"""


class Column(NamedTuple):
    """A column of a table."""

    number: int
    type: str
    base_type: str
    """The type without its domains and its modifier."""
    equals: str
    """The equality operator. It is qualified, because that of an extension's type may not be on the search path."""
    not_null: bool
    generated: bool
    sequence: str
    """The sequence that supplies its values, if any."""


class Table(NamedTuple):
    """A table, a partition or a materialized view."""

    name: str
    """The schema-qualified, quoted name."""
    oid: int
    schema: str
    bare_name: str
    partitioned: bool
    root: str
    """The name of a partition's topmost table, and otherwise the table's own."""
    parents: Names
    """The tables that it inherits from, unless it is a partition."""
    columns: dict[str, Column]
    shard_key: Names
    primary_key: Names

    @property
    def only(self) -> str:
        """The FROM item that includes partitions, but not child tables. A foreign key covers the same rows."""
        return self.name if self.partitioned else f"ONLY {self.name}"

    @property
    def written(self) -> Names:
        """The columns that an INSERT can set."""
        return tuple(name for name, column in self.columns.items() if not column.generated)

    @property
    def numbered(self) -> Names:
        """The integer columns whose values come from a sequence."""
        return tuple(name for name, one in self.columns.items() if one.sequence and one.base_type in INTEGERS)


class ForeignKey(NamedTuple):
    """A foreign key. Either of its tables may be a partition."""

    name: str
    table: Table
    columns: Names
    target: Table
    target_columns: Names
    match_full: bool
    outlives: bool
    """Whether a row is meant to remain after its target is deleted: ON DELETE SET NULL or SET DEFAULT."""
    enforced: bool

    @property
    def is_required(self) -> bool:
        """Whether every row has a target."""
        return all(self.table.columns[name].not_null for name in self.columns)


class Schema(NamedTuple):
    """The definitions of a database."""

    tables: dict[str, Table]
    """The tables and partitions, by name."""
    foreign_keys: list[ForeignKey]
    views: list[Table]
    """The materialized views that hold rows."""
    reads: list[tuple[int, int]]
    """The oid of each view, materialized or not, paired with the oid of each relation that it reads."""


def read_schema(connection: Connection) -> Schema:
    """Read the definitions of the connection's database."""
    relations = connection.execute(_TABLES).fetchall()
    names = {oid: quote_qualified(schema, name) for oid, schema, name, *_ in relations}
    partitions = {oid for oid, _, _, _, is_partition, _ in relations if is_partition}
    columns = _columns(connection, list(names))
    primary_keys = dict(connection.execute(_PRIMARY_KEYS).fetchall())
    parents: dict[int, list[int]] = defaultdict(list)
    for child, parent in connection.execute("SELECT inhrelid, inhparent FROM pg_inherits ORDER BY inhseqno"):
        if parent in names:
            parents[child].append(parent)

    def named(oid: int, numbers: list[int]) -> Names:
        by_number = {column.number: name for name, column in columns[oid].items()}
        return tuple(by_number[number] for number in numbers)

    def root_of(oid: int) -> str:
        return root_of(parents[oid][0]) if oid in partitions and parents[oid] else names[oid]

    tables: dict[int, Table] = {}
    views: dict[int, Table] = {}
    for oid, schema, name, kind, is_partition, options in relations:
        shard_key = dict(option.split("=", 1) for option in options or ()).get("shard_key")
        (views if kind == "m" else tables)[oid] = Table(
            names[oid],
            oid,
            schema,
            name,
            partitioned=kind == "p",
            root=root_of(oid),
            parents=() if is_partition else tuple(names[parent] for parent in parents[oid]),
            columns=columns[oid],
            shard_key=tuple(shard_key_names(shard_key)) if shard_key else (),
            primary_key=named(oid, primary_keys.get(oid, [])),
        )
    foreign_keys = [
        ForeignKey(name, tables[oid], named(oid, numbers), tables[target], named(target, target_numbers), *facts)
        for name, oid, numbers, target, target_numbers, *facts in connection.execute(_FOREIGN_KEYS)
        if oid in tables and target in tables
    ]
    reads = connection.execute(_READS).fetchall()
    return Schema({table.name: table for table in tables.values()}, foreign_keys, list(views.values()), sorted(reads))


def _columns(connection: Connection, oids: list[int]) -> dict[int, dict[str, Column]]:
    types = {oid: facts for oid, *facts in connection.execute(_TYPES)}
    drawn = {
        (oid, number): found[1].replace("''", "'")
        for oid, number, default in connection.execute(_DEFAULTS)
        if (found := _NEXTVAL.fullmatch(default))
    }
    columns: dict[int, dict[str, Column]] = defaultdict(dict)
    for oid, number, name, type_oid, shown, not_null, generated, owned in connection.execute(_COLUMNS, [oids]):
        base, base_type, schema = types[type_oid]
        while base:
            base, base_type, schema = types[base]
        equals, sequence = f"OPERATOR({quote_identifier(schema)}.=)", drawn.get((oid, number)) or owned or ""
        columns[oid][name] = Column(number, shown, base_type, equals, not_null, generated, sequence)
    return columns
