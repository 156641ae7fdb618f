"""Random conditions and orders over the relations of a query. Many follow an index, wholly or nearly."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from tests.combinations.schemas import Dice
from tests.plans.columns import COMPUTED, NUMBERS, ORDERED, PLAIN, TEXTS, TYPES, Operand, family
from tests.plans.schemas import Index, Key, Schema, Table
from tests.plans.slots import Slot, Slots

_RANGES = ("<", "<=", ">", ">=")


class Source(NamedTuple):
    """A relation in FROM. Its columns have the names, and nearly the types, of those of `table`."""

    alias: str
    table: Table
    rows: int
    """About the most that it has."""
    columns: tuple[str, ...] = tuple(TYPES)
    keyed: bool = True
    """Whether `id` tells its rows apart."""


class Conditions:
    """The conditions of one seed."""

    def __init__(self, schema: Schema, dice: Dice, slots: Slots) -> None:
        self._schema, self._dice, self._slots = schema, dice, slots
        self._followed: dict[str, list[Key]] = {}
        """By alias, the keys of an index behind those that a condition has fixed."""

    def column(self, source: Source, types: Sequence[str] = ()) -> str | None:
        """A column that can be sorted, of one of the types if any are given."""
        names = [name for name in source.columns if name in ORDERED and (not types or TYPES[name] in types)]
        weights = [6 if name in self._schema.favourites else 3 if name in ("id", "r", "k") else 1 for name in names]
        return self._dice.choices(names, weights)[0] if names else None

    def operand(self, source: Source) -> Operand:
        computed = [operand for operand in COMPUTED if operand.column in source.columns]
        if computed and self._dice.chance(7):
            return self._dice.choice(computed)
        return PLAIN[self.column(source) or "id"]

    def value(self, source: Source, operand: Operand, form: str = "value", nulls: int = 3) -> str:
        """A slot for a value that the operand is compared with, at times of another type."""
        type_ = self._dice.choice(family(operand.type)) if self._dice.chance(25) else operand.type
        return self._slots.mark(Slot(type_ + "[]" * (form == "array"), source.table, operand.column, form, nulls))

    def _index(self, source: Source) -> Index | None:
        usable = [
            index
            for index in source.table.paths()
            if all(key.operand.column in source.columns for key in index.keys)
            and (not index.predicate or index.about in source.columns)
        ]
        return self._dice.choice(usable) if usable else None

    # ---- one relation ----------------------------------------------------------------------------

    def some(self, source: Source, depth: int = 0) -> str:
        """A condition on one relation."""
        dice = self._dice
        kind = dice.choices(["index", "test", "or", "not", "common"], [50, 30, *([0] * 3 if depth > 1 else [14, 3, 3])])
        match kind[0]:
            case "index" if index := self._index(source):
                return self._by_index(source, index)
            case "or":
                return f"({' OR '.join(self.some(source, depth + 1) for _ in range(dice.choice([2, 2, 3])))})"
            case "not":
                return f"NOT ({self.some(source, depth + 1)})"
            case "common":
                common = self._equality(source, self.operand(source))
                return f"({common} AND {self.some(source, 2)} OR {self.some(source, 2)} AND {common})"
        return self._test(source, self.operand(source))

    def _by_index(self, source: Source, index: Index) -> str:
        dice, keys = self._dice, index.keys
        if index.method != "btree":
            parts = [self._search(source, keys[0].operand) for _ in range(dice.choice([1, 1, 2]))]
        else:
            fixed = dice.randint(0, len(keys))
            parts = [self._equality(source, key.operand) for key in keys[:fixed]]
            rest = self._followed[source.alias] = list(keys[fixed:])
            if len(rest) > 1 and dice.chance(40):
                parts.append(self._pair(source, [key.operand for key in rest]))
            elif rest and (not parts or dice.chance(50)):
                parts.append(self._range(source, rest[0].operand))
        if index.predicate and dice.chance(90):
            same = index.predicate.replace("@", f"{source.alias}.")
            parts.append(same if dice.chance(50) else self._test(source, PLAIN[index.about]))
        return " AND ".join(dice.sample(parts, len(parts)))

    def _search(self, source: Source, operand: Operand) -> str:
        def slot(type_: str, form: str = "value") -> str:
            return self._slots.mark(Slot(type_, source.table, operand.column, form))

        name = operand.of(source.alias)
        if operand.type == "point":
            return f"{name} <@ box({slot('point', 'low')}, {slot('point', 'high')})"
        if operand.type == "jsonb":
            tests = [f"@> {slot('jsonb', 'part')}", f"? {slot('text')}", f"?| {slot('text[]', 'array')}"]
            return f"{name} {self._dice.choice(tests)}"
        return f"{name} {self._dice.choice(['@>', '&&', '<@', '='])} {slot('int4[]')}"

    def _equality(self, source: Source, operand: Operand) -> str:
        dice, name = self._dice, operand.of(source.alias)
        one, other, third = (self.value(source, operand) for _ in range(3))
        if operand.type == "bool" and dice.chance(60):
            return dice.choice([name, f"NOT {name}", f"{name} IS TRUE", f"{name} IS FALSE", f"{name} IS NOT TRUE"])
        optional = self.value(source, operand, nulls=40)
        forms = {
            f"{name} = {one}": 50,
            f"{one} = {name}": 5,
            f"{name} IN ({one}, {other}, {third})": 12,
            f"{name} = ANY ({self.value(source, operand, 'array')})": 7,
            f"({name} = {one} OR {name} = {other})": 6,
            f"{name} IS NULL": 8,
            f"({name} = {one} OR {name} IS NULL)": 3,
            f"({optional} IS NULL OR {name} = {optional})": 7,
            f"{name} IS NOT DISTINCT FROM {optional}": 2,
        }
        return dice.choices(list(forms), list(forms.values()))[0]

    def _range(self, source: Source, operand: Operand) -> str:
        dice, name = self._dice, operand.of(source.alias)
        if operand.type in TEXTS and dice.chance(50):
            pattern = self._slots.mark(Slot("text", source.table, operand.column, "pattern"))
            prefix = f"starts_with({name}, {self.value(source, operand)})"
            return f"{name} LIKE {pattern}" if dice.chance(85) else prefix
        low, high = self.value(source, operand, "low"), self.value(source, operand, "high")
        above, below = f"{name} {dice.choice(['>', '>='])} {low}", f"{name} {dice.choice(['<', '<='])} {high}"
        forms = [above, above, below, below, f"{above} AND {below}", f"{name} BETWEEN {low} AND {high}"]
        rare = [
            f"{low} < {name}",
            f"{name} IS NOT NULL",
            f"({below} OR {name} = {low})",
            f"{above} AND {name} > {high}",
        ]
        return dice.choice(rare if dice.chance(20) else forms)

    def _pair(self, source: Source, operands: Sequence[Operand]) -> str:
        """A condition on several columns at once, as a page of a list has it."""
        dice = self._dice
        names = [operand.of(source.alias) for operand in operands]
        one, other = ([self.value(source, operand) for operand in operands] for _ in range(2))
        row, first, second = (f"({', '.join(items)})" for items in (names, one, other))
        way = dice.choice("<>")
        return dice.choice(
            [
                f"{row} {dice.choice(_RANGES)} {first}",
                f"{row} {dice.choice(_RANGES)} {first}",
                f"{first} {dice.choice([*_RANGES, '=', '<>'])} {row}",
                f"{row} >= {first} AND {row} < {second}",
                f"{row} IN ({first}, {second})",
                f"({names[0]} {way} {one[0]} OR {names[0]} = {one[0]} AND {names[1]} {way} {one[1]})",
            ]
        )

    def _test(self, source: Source, operand: Operand) -> str:
        dice, name = self._dice, operand.of(source.alias)
        if dice.chance(75):
            return dice.choice([self._equality, self._range])(source, operand)
        one, other = self.value(source, operand), self.value(source, operand)
        tests = [f"{name} <> {one}", f"{name} NOT IN ({one}, {other})", f"{name} IS DISTINCT FROM {one}"]
        tests += [f"coalesce({name}, {one}) = {other}", self._pair(source, [operand, self.operand(source)])]
        tests += [self.between(source, source, dice.choice(["=", "<"])), f"{one} IS NOT NULL"]
        if operand.type in NUMBERS:
            tests.append(f"CASE WHEN {name} <> 0 THEN 12 / {name} > 2 ELSE true END")
        return dice.choice(tests)

    # ---- two relations, and orders ---------------------------------------------------------------

    def partners(self, left: Source, right: Source) -> tuple[str, str]:
        """A value of each that can be compared. The right one often begins an index."""
        dice = self._dice
        index = self._index(right) if dice.chance(60) else None
        operand = index.keys[0].operand if index and index.method == "btree" else self.operand(right)
        if operand.column in left.columns and dice.chance(50):
            return operand.of(left.alias), operand.of(right.alias)
        if name := self.column(left, family(operand.type)):
            return f"{left.alias}.{name}", operand.of(right.alias)
        return f"{left.alias}.{self.column(left, NUMBERS)}", f"{right.alias}.{self.column(right, NUMBERS)}"

    def between(self, left: Source, right: Source, operator: str = "=") -> str:
        return f" {operator} ".join(self._dice.sample(self.partners(left, right), 2))

    def order(self, source: Source) -> list[Key]:
        """The keys of an order: an index's, forwards or backwards and at times with a flaw, or any."""
        dice = self._dice
        keys = self._followed.get(source.alias) if dice.chance(70) else None
        if not keys and (index := self._index(source)) and index.method == "btree" and dice.chance(75):
            keys = list(index.keys)
        if not keys:
            keys = [Key(self.operand(source), down, down) for down in dice.choices([False, True], k=dice.randint(1, 2))]
        if dice.chance(40):
            keys = [Key(key.operand, not key.descending, not key.nulls_first) for key in keys]
        flawed = [Key(key.operand, dice.chance(50), dice.chance(50)) if dice.chance(10) else key for key in keys]
        return flawed[: dice.randint(1, 3)]
