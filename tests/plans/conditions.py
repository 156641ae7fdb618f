"""Random conditions and orders over the relations of a query. Many follow an index, wholly or nearly."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from tests.combinations.schemas import Dice
from tests.plans.columns import COMPUTED, EXTENTS, NUMBERS, ORDERED, PLAIN, TEXTS, TYPES, Operand, family
from tests.plans.functions import ARGUMENT_TYPES
from tests.plans.schemas import Index, Key, Schema, Table
from tests.plans.slots import Slot, Slots

_RANGES = ("<", "<=", ">", ">=")
_OF_NETWORKS = ("<<", "<<=", ">>", ">>=", "&&")
_OF_RANGES = ("&&", "&&", "@>", "@>", "<@", "<@", "<<", ">>", "&<", "&>", "-|-")


class Source(NamedTuple):
    """A relation in FROM. Its columns have the names, and nearly the types, of those of `table`."""

    alias: str
    table: Table
    rows: int
    """About the most that it has."""
    columns: tuple[str, ...] = tuple(TYPES)
    keyed: bool = True
    """Whether `id` tells its rows apart."""
    stored: bool = False
    """Whether it is `table` itself, with its primary key and its `ctid`."""

    @property
    def is_whole(self) -> bool:
        return len(self.columns) == len(TYPES)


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
        kinds = {"index": 50, "test": 30, "extent": 3, "ctid": 2}
        kinds |= {} if depth > 1 else {"or": 14, "not": 5, "common": 3, "disguised": 10}
        match dice.choices(list(kinds), list(kinds.values()))[0]:
            case "extent" if source.is_whole:
                return self._containment(source, PLAIN[dice.choice("hwm")])
            case "ctid" if source.stored and depth < 2:
                return self._by_ctid(source)
            case "disguised":
                return self._disguised(source, depth + 1)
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

    def _disguised(self, source: Source, depth: int) -> str:
        """A condition inside an expression that a planner may simplify. The forms differ where it is NULL."""
        dice, one, other = self._dice, f"({self.some(source, depth)})", f"({self.some(source, 2)})"
        flag = dice.choice(["true", "false", "NULL::bool", self._slots.mark(Slot("bool", source.table, "f", nulls=20))])
        known = dice.choice([flag, f"{self.value(source, PLAIN['a'], nulls=20)} > 1"])
        return dice.choice(
            [
                f"({one} {dice.choice(['=', '=', '<>'])} {dice.choice(['true', 'true', 'false', flag])})",
                f"({flag} {dice.choice(['=', '<>', 'IS DISTINCT FROM', 'IS NOT DISTINCT FROM'])} {one})",
                f"({one} IS {dice.maybe(40, 'NOT ')}{dice.choice(['TRUE', 'TRUE', 'FALSE', 'UNKNOWN'])})",
                f"NOT (NOT {one} {dice.choice(['AND', 'OR'])} {dice.choice([flag, f'NOT {other}'])})",
                f"({one} {dice.choice(['AND', 'OR'])} {known})",
                f"coalesce({', '.join(dice.sample([one, dice.choice([flag, other]), flag], dice.randint(2, 3)))})",
                f"CASE WHEN {known} THEN {one}{dice.maybe(75, f' ELSE {dice.choice([flag, other])}')} END",
                f"CASE WHEN {one} THEN {dice.choice(['true', flag])}{dice.maybe(75, ' ELSE false')} END",
                f"CASE {flag} WHEN true THEN {one} WHEN false THEN {other} END",
                f"nullif({one}, {flag})",
            ]
        )

    def _by_ctid(self, source: Source) -> str:
        """The servers have different ctids, so a subquery finds them. In PostgreSQL, those of partitions repeat."""
        dice, alias = self._dice, source.alias
        inner = source._replace(alias=f"{alias}c")
        rest = f"FROM {source.table.name} {inner.alias} WHERE {self.some(inner, 2)}"
        first, negation = f"{rest} ORDER BY id LIMIT {dice.choice([1, 5, 40])}", dice.maybe(15, "NOT ")
        if source.table.layout in ("partitions", "inheritance"):
            return f"({alias}.tableoid, {alias}.ctid) {negation}IN (SELECT tableoid, ctid {first})"
        return dice.choice(
            [
                f"{alias}.ctid = ANY (ARRAY(SELECT ctid {first}))",
                f"{alias}.ctid = ANY (ARRAY(SELECT unnest(ARRAY[ctid, NULL, ctid]) FROM (SELECT ctid {first}) c))",
                f"{alias}.ctid {negation}IN (SELECT ctid {dice.choice([rest, first])})",
                f"{alias}.ctid = (SELECT ctid {rest} ORDER BY id LIMIT 1)",
            ]
        )

    def _containment(self, source: Source, operand: Operand) -> str:
        """A test of a network, a range or a multirange, which may stand on either side."""
        dice, name = self._dice, operand.of(source.alias)
        types = ["inet", "cidr"] if operand.type == "inet" else ["numrange", "numrange", "nummultirange", "numeric"]
        type_ = dice.choice(types)
        value = self._slots.mark(Slot(type_, source.table, operand.column))
        if type_ == "numeric":
            return dice.choice([f"{name} @> ({value})::numeric", f"({value})::numeric <@ {name}"])
        operator = dice.choice(_OF_NETWORKS if operand.type == "inet" else _OF_RANGES)
        if dice.chance(8):
            return f"{name} {operator} ANY ({self.value(source, operand, 'array')})"
        return f"{name} {operator} {value}" if dice.chance(75) else f"{value} {operator} {name}"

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
        if operand.type in EXTENTS:
            return self._dice.choices([self._containment, self._equality], [9, 1])[0](source, operand)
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
            f"((SELECT {optional} IS NULL) OR {name} = {optional})": 4,
            f"{name} IS NOT DISTINCT FROM {optional}": 2,
            f"{name} = coalesce({optional}, {dice.choice([name, name, one])})": 4,
            f"CASE WHEN {optional} IS NULL THEN true ELSE {name} = {optional} END": 2,
            f"{name} = CASE WHEN {optional} IS NULL THEN {name} ELSE {optional} END": 1,
        }
        if operand.type in ARGUMENT_TYPES:
            forms |= {
                f"same({name}, {one})": 4,
                f"same({optional}, {name})": 2,
                f"either({name}, {optional}) = {one}": 2,
            }
        return dice.choices(list(forms), list(forms.values()))[0]

    def _range(self, source: Source, operand: Operand) -> str:
        dice, name = self._dice, operand.of(source.alias)
        if operand.type in EXTENTS and dice.chance(80):
            return self._containment(source, operand)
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
        if operand.type in ARGUMENT_TYPES:
            rare += [f"upto({name}, {high})", f"NOT upto({name}, {self.value(source, operand, nulls=30)})"]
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

    def overlap(self, left: Source, right: Source) -> str:
        """A condition between the networks or ranges of two whole relations."""
        dice = self._dice
        if dice.chance(50):
            return f"{left.alias}.h {dice.choice(_OF_NETWORKS)} {right.alias}.h"
        if dice.chance(25):
            return f"{left.alias}.n <@ {right.alias}.{dice.choice('wm')}"
        return f"{left.alias}.{dice.choice('wwm')} {dice.choice(_OF_RANGES)} {right.alias}.{dice.choice('wwm')}"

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
