"""Indexes that somebody might add to any table for the sake of another query. None of them should slow a query down."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from tests.combinations.schemas import Dice
from tests.plans.columns import quoted
from tests.plans.compare import Server

INDEXES = 6
_STATES_MAX = 8
"""A column with at most this many values holds a state, which is what partial indexes usually test."""
_COLUMNS = """SELECT quote_ident(attname), typcategory = 'S' FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
    WHERE attrelid = {}::regclass AND attnum > 0 AND (typcategory IN ('B', 'D', 'E', 'N', 'S') OR typname = 'uuid')
    ORDER BY attnum"""
_LENGTH_MAX = 200


class Index(NamedTuple):
    name: str
    table: str
    definition: str

    @property
    def creating(self) -> str:
        return f"CREATE INDEX {self.name} ON {self.table} {self.definition}"

    @property
    def dropping(self) -> str:
        return f"DROP INDEX {self.name}"


class _Column(NamedTuple):
    name: str
    is_text: bool
    values: list[str]
    """The different ones, from the rarest to the most common."""
    has_nulls: bool


def random_indexes(postgres: Server, tables: Sequence[str], seed: str) -> tuple[Index, ...]:
    """Some indexes for tables that PostgreSQL has loaded. Two in three are partial."""
    dice = Dice(f"indexes {seed}")
    chosen = dice.choices(tables, k=INDEXES) if tables else []
    columns = {table: _columns(postgres, table) for table in set(chosen)}
    return tuple(
        Index(f"added_{place}", table, _keys(dice, columns[table]) + dice.maybe(67, _predicate(dice, columns[table])))
        for place, table in enumerate(chosen)
        if columns[table]
    )


def _columns(postgres: Server, table: str) -> list[_Column]:
    """Those that a btree can hold."""
    columns = []
    for name, is_text in postgres.rows(_COLUMNS.format(quoted(table))):
        found = [one for (one,) in postgres.rows(f"SELECT {name}::text FROM {table} GROUP BY 1 ORDER BY count(*), 1")]
        values = [value for value in found if value is not None]
        if values and max(map(len, values)) <= _LENGTH_MAX:
            columns.append(_Column(name, is_text, values, None in found))
    return columns


def _keys(dice: Dice, columns: Sequence[_Column]) -> str:
    one, other = dice.choice(columns), dice.choice(columns)
    forms = ["({0})", "({0})", "({0} DESC)", "USING hash ({0})", *["(lower({0}))"] * one.is_text]
    if one != other:
        forms += ["({0}, {1})", "({0}, {1})", "({0}, {1} DESC)", "({0}) INCLUDE ({1})"]
    return dice.choice(forms).format(one.name, other.name)


def _predicate(dice: Dice, columns: Sequence[_Column]) -> str:
    states = [column for column in columns if 1 < len(column.values) <= _STATES_MAX]
    if states and dice.chance(70):
        name, _, values, _ = dice.choice(states)
        rare, common, some = quoted(values[0]), quoted(values[-1]), ", ".join(map(quoted, values[:2]))
        return f" WHERE {name} {dice.choice([f'= {rare}'] * 3 + [f'= {common}', f'<> {common}', f'IN ({some})'])}"
    name, _, values, has_nulls = dice.choice(columns)
    tests = ["IS NULL", "IS NOT NULL"] if has_nulls else [f"{sign} {quoted(dice.choice(values))}" for sign in "<=>"]
    return f" WHERE {name} {dice.choice(tests)}"
