"""Random tables with skewed rows, and random indexes, views, functions and policies on them.

A schema has a few favourite columns. Its indexes and its queries prefer them, so that the two often meet.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from tests.combinations.schemas import Dice
from tests.plans.columns import COMPUTED, ORDERED, PLAIN, RANKS, TYPES, Operand, constant
from tests.plans.functions import scalar_functions, table_functions

ROLE = "tenant"
LARGE_EVERY = 5
"""One schema in so many has enough rows for plans to change while they run."""
EXTENDED_EVERY = 3
"""In one schema in so many, the shard key `g` extends the row keys of all plain tables with `PRIMARY KEY (id)`."""
Row = dict[str, int | None]


class Key(NamedTuple):
    """A column of an index, or of an ORDER BY."""

    operand: Operand
    descending: bool = False
    nulls_first: bool = False

    def direction(self) -> str:
        nulls = "" if self.nulls_first == self.descending else " NULLS FIRST" if self.nulls_first else " NULLS LAST"
        return (" DESC" if self.descending else "") + nulls


class Index(NamedTuple):
    """An index. `predicate` is a template as an operand's is, over the column `about`."""

    keys: tuple[Key, ...]
    method: str = "btree"
    unique: bool = False
    predicate: str = ""
    about: str = "id"
    operator_class: str = ""

    def definition(self, table: str) -> str:
        keys = ", ".join(key.operand.of("") + key.direction() for key in self.keys)
        keys += f" {self.operator_class}" * bool(self.operator_class)
        where = f" WHERE {self.predicate.replace('@', '')}" if self.predicate else ""
        return f"CREATE {'UNIQUE ' * self.unique}INDEX ON {table} USING {self.method} ({keys}){where}"


@dataclass
class Table:
    """A table. `layout` is range, hash, shard_key, partitions or inheritance."""

    name: str
    layout: str
    key: tuple[str, ...]
    rows: list[Row]
    indexes: list[Index]

    def paths(self) -> list[Index]:
        """The indexes, with the primary key."""
        return [*self.indexes, *([Index(tuple(Key(PLAIN[name]) for name in self.key))] if self.key else [])]


def values_of(row: Row) -> str:
    return f"({', '.join(constant(type_, row[name]) for name, type_ in TYPES.items())})"


class Schema:
    """The schema of one number. Each table `x` has a view `x_view` with all its columns."""

    def __init__(self, number: int) -> None:
        self._dice = dice = Dice(f"schema {number}")
        self.favourites = [*dice.sample(["g", "a", "b", "s"], 2), *dice.sample(ORDERED, 3)]
        self.large = number % LARGE_EVERY == LARGE_EVERY - 1
        self._extends = number % EXTENDED_EVERY == 1
        sizes = [(1300, 2600), (70, 200), (5, 15)] if self.large else [(30, 90), (15, 40), (0, 12)]
        self.tables = [self._table(f"t{n}", dice.randint(*size)) for n, size in enumerate(sizes)]
        secured = dice.chance(25)
        self.settings = [f"SET timezone = '{dice.choice(['UTC', 'Europe/Berlin'])}'"]
        self._statements = [pair for table in self.tables for pair in self._definition(table, secured=secured)]
        self._statements += [(text, "") for text in scalar_functions(dice)]
        self.role = ROLE if secured else "NONE"

    def definition(self, *, sharded: bool) -> list[str]:
        """The statements that make it. PostgreSQL does not know the options of `sharded` tables."""
        return [*self.settings, *(text + options * sharded for text, options in self._statements)]

    # ---- rows and indexes ------------------------------------------------------------------------

    def _table(self, name: str, size: int) -> Table:
        dice = self._dice
        layout = dice.choices(["range", "hash", "shard_key", "partitions", "inheritance"], [50, 18, 14, 13, 5])[0]
        key = dice.choice([("id",), ("id",), ("id",), ("g", "id"), ("id", "g"), ()])
        if layout in ("shard_key", "partitions") or (layout == "hash" and not key):
            key = () if layout == "partitions" and dice.chance(30) else ("g", "id")
        if self._extends and key == ("id",) and layout != "inheritance":
            layout = "shard_key"
        columns = {column: self._ranks(size, nullable=column != "g") for column in TYPES}
        columns["id"] = list(dice.sample(range(size + size // 4), size))
        columns["k"] = [None if dice.chance(15) else rank for rank in dice.sample(range(size * 2), size)]
        columns["r"] = [dice.randrange(size) if dice.chance(40) else rank for rank in columns["r"]]
        rows = [{column: ranks[n] for column, ranks in columns.items()} for n in range(size)]
        indexes = [self._index() for _ in range(dice.randint(2, 6) if size > 12 else dice.randint(0, 2))]
        if layout != "partitions" and dice.chance(50):
            indexes.append(self._unique_index(rows))
        return Table(name, layout, key, rows, indexes)

    def _ranks(self, size: int, *, nullable: bool) -> list[int | None]:
        """One column: a few common values and many rare ones, or even ones, or ones that grow with the rows."""
        dice = self._dice
        common, steepness = dice.choice([0, 1, 1, 2, 9]), dice.choice([0.5, 1.0, 2.5])
        skewed = [(common + int(dice.paretovariate(steepness)) - 1) % RANKS for _ in range(size)]
        even = [dice.randrange(-2, RANKS) for _ in range(size)]
        nulls = dice.choice([0, 5, 20, 20, 70]) * nullable
        return [None if dice.chance(nulls) else rank for rank in dice.choice([skewed, skewed, sorted(skewed), even])]

    def _key(self, operand: Operand) -> Key:
        descending = self._dice.chance(30)
        return Key(operand, descending, descending != self._dice.chance(20))

    def _index(self) -> Index:
        dice = self._dice
        if dice.chance(16):
            column, method = dice.choice([("j", "gin"), ("j", "gin"), ("l", "gin"), ("p", "gist"), ("p", "gist")])
            index = Index((Key(PLAIN[column]),), method)
        elif dice.chance(20):
            index = self._index_of_extents()
        else:
            names = dice.some([*self.favourites, "r", dice.choice(ORDERED)], 3)
            operands = dict.fromkeys(dice.choice(COMPUTED) if dice.chance(12) else PLAIN[name] for name in names)
            index = Index(tuple(map(self._key, operands)))
        if dice.chance(25):
            about = dice.choice(self.favourites)
            return index._replace(predicate=self._predicate(about), about=about)
        return index

    def _index_of_extents(self) -> Index:
        dice = self._dice
        column = dice.choice("hhhwwm")
        if dice.chance(50 if column == "h" else 10):
            names = [*[dice.choice(self.favourites)] * dice.chance(30), column]
            return Index(tuple(self._key(PLAIN[name]) for name in names))
        if column != "m" and dice.chance(15):
            return Index((Key(PLAIN[column]),), "spgist")
        return Index((Key(PLAIN[column]),), "gist", operator_class="inet_ops" * (column == "h"))

    def _unique_index(self, rows: list[Row]) -> Index:
        dice = self._dice
        keys = tuple(self._key(PLAIN[name]) for name in dice.choice([["k"], ["k"], ["k", "g"], ["a", "k"]]))
        if dice.chance(70):
            return Index(keys, unique=True)
        for row in rows:  # outside of the index, keys repeat
            if row["f"] is None or row["f"] % 3 == 0:
                row["k"] = dice.randrange(5)
        return Index(keys, unique=True, predicate="@f", about="f")

    def _predicate(self, column: str) -> str:
        dice, type_ = self._dice, TYPES[column]
        if type_ == "bool":
            return dice.choice(["@f", "NOT @f", "@f IS NOT TRUE"])
        one, other = (constant(type_, dice.choice([0, 1, 1, 2, 3, 9])) for _ in range(2))
        tests = ["IS NULL", "IS NOT NULL", f"IN ({one}, {other})", f"BETWEEN {one} AND {other}"]
        tests += [f"{operator} {one}" for operator in ("=", "<>", ">", ">=", "<")]
        return f"(@{column} {dice.choice(tests)}{dice.maybe(15, f' OR @{column} {dice.choice(tests)}')})"

    # ---- statements ------------------------------------------------------------------------------

    def _definition(self, table: Table, *, secured: bool) -> Iterator[tuple[str, str]]:
        """Each statement, and the options that only ShardForge gets."""
        dice, name = self._dice, table.name
        full = {column for column in TYPES if all(row[column] is not None for row in table.rows)}
        required = {"id", "g"} | {column for column in self.favourites if column in full and dice.chance(50)}
        columns = [f"{column} {type_}{' NOT NULL' * (column in required)}" for column, type_ in TYPES.items()]
        columns += [f"PRIMARY KEY ({', '.join(table.key)})"] if table.key else []
        create = f"CREATE TABLE {name} ({', '.join(columns)})"
        options = {"hash": " WITH (sharding = 'hash')", "shard_key": " WITH (shard_key = 'g')"}
        if table.layout == "partitions":
            yield from ((text, "") for text in self._partitions(create, table))
        else:
            yield create, options.get(table.layout, "")
        # PostgreSQL 15's GiST misses some multiranges that `<@` should find, so only ShardForge gets that index.
        yield from (("", text) if "USING gist (m)" in text else (text, "") for text in self._contents(table))
        where = dice.maybe(50, f" WHERE {self._visible()}")
        barrier = dice.maybe(20, " WITH (security_barrier)")
        yield f"CREATE VIEW {name}_view{barrier} AS SELECT * FROM {name}{where}", ""
        yield from ((text, "") for text in table_functions(dice, name))
        if secured:
            yield f"GRANT ALL ON {name}, {name}_view TO {ROLE}", ""
        if secured and dice.chance(70):
            yield f"ALTER TABLE {name} ENABLE ROW LEVEL SECURITY", ""
            yield f"CREATE POLICY visible ON {name} USING ({self._visible()}) WITH CHECK (true)", ""

    def _visible(self) -> str:
        """The condition of a view or a policy."""
        return self._dice.choice(["g <> 2", "g IN (0, 1, 2, 9)", "g = 1", "id % 4 <> 1", "g < 2 OR r > 1", "g >= 1"])

    def _partitions(self, create: str, table: Table) -> Iterator[str]:
        dice = self._dice
        method = dice.choice(["RANGE", "LIST", "HASH"])
        column = dice.choice(table.key or [name for name in self.favourites if name != "f"])
        low, middle, high = (constant(TYPES[column], rank) for rank in (0, 2, 13))
        bounds = {
            "RANGE": [f"FOR VALUES FROM (MINVALUE) TO ({middle})", f"FOR VALUES FROM ({middle}) TO ({high})"],
            "LIST": [f"FOR VALUES IN ({low}, {high})", f"FOR VALUES IN ({middle}, NULL)"],
            "HASH": [f"FOR VALUES WITH (MODULUS 2, REMAINDER {n})" for n in range(2)],
        }[method]
        if column == "u":  # its ranks are not in its order
            bounds = bounds[: 1 if method == "RANGE" else 2]
        yield f"{create} PARTITION BY {method} ({column})"
        for number, bound in enumerate(bounds if method == "HASH" else [*bounds, "DEFAULT"]):
            yield f"CREATE TABLE {table.name}_{number} PARTITION OF {table.name} {bound}"

    def _contents(self, table: Table) -> Iterator[str]:
        """The rows and the indexes. ANALYZE sees all rows, or only the first ones, or is left out."""
        dice, name = self._dice, table.name
        homes = {name: table.rows}
        if table.layout == "inheritance":
            yield f"CREATE TABLE {name}_child (CHECK (id >= 10)) INHERITS ({name})"
            homes = {name: [], f"{name}_child": []}
            for row in table.rows:
                homes[f"{name}_child" if (row["id"] or 0) >= 10 and dice.chance(70) else name].append(row)
        for home, rows in homes.items():
            seen = dice.choice([len(rows), len(rows), len(rows) // 10, None])
            yield from (index.definition(home) for index in table.indexes)
            if first := rows[:seen]:
                yield f"INSERT INTO {home} VALUES {', '.join(map(values_of, first))}"
            if seen is not None:
                yield f"ANALYZE {home}"
            if later := rows[len(first) :]:
                yield f"INSERT INTO {home} VALUES {', '.join(map(values_of, later))}"
