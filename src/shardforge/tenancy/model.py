"""Describes a database's tables, keys and statistics, independently of the server that they were read from. PURE.

A table is identified by its schema-qualified, quoted name, and a column by its bare name.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.sql.catalog.quoting import quote_qualified

REPLICATED: Final = "replicated"


class Distribution(NamedTuple):
    """What the statistics say about a column's values."""

    null_share: float
    top_share: float
    """The share of the rows that have the most common value, or 0 if no value stands out."""


class Column(NamedTuple):
    """A column of a table."""

    name: str
    type: str
    """As SQL prints it."""
    family: str
    """Equal values of two columns are stored in the same shard if the columns have the same family."""
    not_null: bool
    obstacle: str = ""
    """Why the column cannot be a shard key, if it cannot."""
    in_policy: bool = False
    """Whether a row-level security policy of its table reads it."""
    distribution: Distribution | None = None


class Index(NamedTuple):
    """An index of a table."""

    name: str
    columns: tuple[str, ...]
    """The key columns, with "" for an expression."""
    unique: bool
    primary: bool


class ForeignKey(NamedTuple):
    """A reference from `columns` to the `target_columns` of the table `target`."""

    name: str
    columns: tuple[str, ...]
    target: str
    target_columns: tuple[str, ...]


class Sequence(NamedTuple):
    """The sequence of a serial or identity column. It is in the schema of its table."""

    bare_name: str
    column: str
    cache: int
    values: int
    """How many values lie between its bounds."""


class Activity(NamedTuple):
    """The server's counters for a table, since they were last reset."""

    scans: int = 0
    inserted: int = 0
    changed: int = 0
    """The rows that were updated or deleted."""
    live: int = 0


class Table(NamedTuple):
    """A table. A partitioned table stands for all its partitions, and also has their foreign keys."""

    schema: str
    bare_name: str
    columns: dict[str, Column]
    indexes: tuple[Index, ...] = ()
    foreign_keys: tuple[ForeignKey, ...] = ()
    rows: int | None = None
    """The estimate from the statistics, if there are any."""
    shard_key: tuple[str, ...] = ()
    sharding: str = ""
    """The value of the option `sharding`, if the table has it."""
    parents: tuple[str, ...] = ()
    """The tables that it inherits from."""
    partitions: tuple[Table, ...] = ()
    """The partitions at all levels. Only those that store rows have an estimate."""
    is_partitioned: bool = False
    sequences: tuple[Sequence, ...] = ()
    activity: Activity = Activity()

    @property
    def name(self) -> str:
        """The schema-qualified, quoted name."""
        return quote_qualified(self.schema, self.bare_name)

    @property
    def size(self) -> int:
        """The larger of the two estimates of its rows, either of which may be missing or outdated."""
        return max(self.rows or 0, self.activity.live)

    @property
    def primary_key(self) -> tuple[str, ...]:
        """The columns of the primary key, if there is one."""
        return next((index.columns for index in self.indexes if index.primary), ())


class Database(NamedTuple):
    """The user tables of one database."""

    tables: dict[str, Table]
    """By name, in the order of their names. Every foreign key and parent of a table is among them."""
    default_shard_keys: dict[str, tuple[str, ...]]
    """By the bare name of the schema."""

    def table_named(self, text: str) -> Table | None:
        """Look up a name that a user typed, with or without its schema and its quotes. Raises: 42P09."""
        if text in self.tables:
            return self.tables[text]
        found = [
            table
            for table in self.tables.values()
            if text in (table.bare_name, quote_qualified(None, table.bare_name), f"{table.schema}.{table.bare_name}")
        ]
        if len(found) > 1:
            hint = f"Add its schema, as in {found[0].name}."
            raise QueryError(f'table name "{text}" is ambiguous', "42P09", hint=hint)
        return found[0] if found else None
