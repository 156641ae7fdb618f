"""Random queries on a schema of `schemas`. Each has one right answer: an order is total, or its ties look alike.

Without its rules and paths the planner runs a subquery for each row, and reads all of its table each time. So each part
of a query has a budget of rows that it may read.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from tests.combinations.schemas import Dice
from tests.plans.columns import NUMBERS, ORDERED, PLAIN, TEXTS, TIMES, TYPES, family
from tests.plans.conditions import Conditions, Source
from tests.plans.schemas import Schema, Table, values_of
from tests.plans.slots import Slot, Slots

_BUDGET = 12_000
_JOINED_MAX = 2500
"""The pairs of rows of a join that is not by a key."""
_DEPTH_MAX = 2


class Scope(NamedTuple):
    """The place of a part in its query. `outer`: the relations that it should refer to."""

    budget: int = _BUDGET
    depth: int = 0
    outer: tuple[Source, ...] = ()

    def inside(self, runs: int = 1, outer: Sequence[Source] = ()) -> Scope:
        return Scope(self.budget // max(runs, 1), self.depth + 1, tuple(outer))


class Body(NamedTuple):
    """FROM and WHERE."""

    text: str
    sources: list[Source]
    rows: int


class Select(NamedTuple):
    """A query, and what it looks like in a FROM."""

    text: str
    source: Source
    ordered: bool = False


class Queries:
    """The statements of one seed, with slots for their values."""

    def __init__(self, schema: Schema, dice: Dice, slots: Slots) -> None:
        self._schema, self._dice, self._slots = schema, dice, slots
        self._conditions = Conditions(schema, dice, slots)
        self._aliases = 0
        self._named: list[Source] = []
        """The WITH queries so far, whose aliases are their names."""

    def statement(self) -> tuple[str, bool]:
        """A statement, and whether the order of its rows counts."""
        dice, scope, start = self._dice, Scope(), ""
        if dice.chance(9):
            start = f"WITH RECURSIVE {', '.join(self._with_query() for _ in range(dice.choice([1, 1, 2])))} "
        if dice.chance(8):
            return start + self.change(scope, shift=100_000), False
        select = self._nearest() if dice.chance(2) else self._select(scope)
        return start + select.text, select.ordered

    def _alias(self) -> str:
        self._aliases += 1
        return f"x{self._aliases}"

    def _table(self, budget: int) -> Table:
        tables = self._schema.tables
        fitting = [table for table in tables if len(table.rows) <= budget] or tables[-1:]
        return self._dice.choices(fitting, [6, 4, 1][-len(fitting) :])[0]

    def _stored(self, budget: int) -> Source:
        table = self._table(budget)
        return Source(self._alias(), table, len(table.rows), stored=True)

    def _with_query(self) -> str:
        dice, name = self._dice, f"w{len(self._named)}"
        if dice.chance(20):
            first, step = self._stored(200), self._stored(200)
            start = f"SELECT id, r FROM {first.table.name} {first.alias} WHERE {self._conditions.some(first)}"
            more = f"SELECT y.id, y.r FROM {name} JOIN {step.table.name} y ON y.id = {name}.r"
            self._named.append(Source(name, step.table, first.rows + step.rows, ("id", "r"), keyed=False))
            return f"{name} AS ({start} UNION {more})"
        select = self._select(Scope().inside())
        self._named.append(select.source._replace(alias=name))
        return f"{name} AS {dice.choice(['', '', '', 'MATERIALIZED ', 'NOT MATERIALIZED '])}({select.text})"

    # ---- FROM and WHERE --------------------------------------------------------------------------

    def _relation(self, scope: Scope) -> tuple[str, Source]:
        dice = self._dice
        named = [source for source in self._named if source.rows <= scope.budget]
        if named and dice.chance(55):
            source, alias = dice.choice(named), self._alias()
            return f"{source.alias} {alias}", source._replace(alias=alias)
        if scope.depth < _DEPTH_MAX and dice.chance(24):
            select = self._select(scope.inside()) if dice.chance(65) else self._fenced(scope.inside())
            return f"({select.text}) {select.source.alias}", select.source
        source = self._stored(scope.budget)
        if dice.chance(84):
            return f"{source.table.name} {source.alias}", source
        source = source._replace(stored=False)
        if dice.chance(20):
            one, other = (self._slots.mark(Slot("int4", source.table, "id")) for _ in range(2))
            made = [f"(VALUES ({one}), ({other}), (1))", f"unnest(ARRAY[{one}, {other}, 2])", "generate_series(0, 5)"]
            return f"{dice.choice(made)} {source.alias} (id)", source._replace(rows=6, columns=("id",), keyed=False)
        number = self._conditions.value(source, PLAIN["r"], nulls=20)
        ending = dice.choice(["view", "view", "view", "rows()", f"of({number})"])
        return f"{source.table.name}_{ending} {source.alias}", source

    def _body(self, scope: Scope) -> Body:
        dice = self._dice
        text, first = self._relation(scope)
        body, tests = Body(text, [first], first.rows), []
        for _ in range(dice.choices(range(5), [50, 32, 12, 4, 2] if scope.depth == 0 else [76, 20, 4, 0, 0])[0]):
            body = self._joined(body, scope, tests)
        count = dice.choices(range(4), [50, 42, 8, 0] if scope.depth else [22, 58, 17, 3])[0]
        tests += [self._condition(body, scope) for _ in range(count)]
        if scope.outer:
            operator = dice.choice(["="] * 8 + ["<", ">=", "<>"])
            tests.append(self._conditions.between(dice.choice(scope.outer), dice.choice(body.sources), operator))
        where = f" WHERE {' AND '.join(dice.sample(tests, len(tests)))}" if tests else ""
        return body._replace(text=f"FROM {body.text}{where}")

    def _joined(self, body: Body, scope: Scope, tests: list[str]) -> Body:
        """The body with one relation more. Conditions that belong in WHERE are added to `tests`."""
        dice, conditions, left = self._dice, self._conditions, self._dice.choice(body.sources)
        kind = dice.choices(["JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN", "CROSS JOIN"], [45, 35, 7, 7, 6])[0]
        if kind in ("JOIN", "LEFT JOIN") and self._may_nest(body, scope) and dice.chance(15):
            inside = scope.inside(body.rows, [left])
            if dice.chance(25):
                right = self._stored(min(inside.budget, _JOINED_MAX // max(body.rows, 1)))._replace(stored=False)
                call = f"{right.table.name}_of({left.alias}.{conditions.column(left, NUMBERS)}) {right.alias}"
                on = conditions.some(right) if dice.chance(40) else "true"
                rows = body.rows * max(right.rows // 4, 1)
                return Body(f"{body.text} {kind} {call} ON {on}", [*body.sources, right], rows)
            select = self._select(inside._replace(budget=min(inside.budget, _JOINED_MAX * 2 // max(body.rows, 1))))
            on = conditions.some(select.source) if dice.chance(20) else "true"
            text = f"{body.text} {kind} LATERAL ({select.text}) {select.source.alias} ON {on}"
            return Body(text, [*body.sources, select.source], body.rows * max(select.source.rows // 4, 1))
        text, right = self._relation(scope._replace(outer=()))
        added, pairs = [right], body.rows * right.rows
        if right.keyed and dice.chance(8):  # a join in parentheses
            far = self._stored(scope.budget)
            on = f"{far.alias}.id = {right.alias}.{conditions.column(right, NUMBERS)}"
            text = f"({text} {dice.choice(['JOIN', 'LEFT JOIN'])} {far.table.name} {far.alias} ON {on})"
            added.append(far)
        is_small = pairs <= min(_JOINED_MAX, scope.budget)
        if is_small and (not right.keyed or dice.chance(60)):
            on, rows = self._loosely(left, right, hashable=kind == "FULL JOIN"), max(pairs // 3, body.rows, right.rows)
        elif right.keyed and (len(body.sources) > 1 or not left.keyed or dice.chance(65)):
            on, rows = f"{right.alias}.id = {left.alias}.{conditions.column(left, NUMBERS)}", body.rows
        elif left.keyed and len(body.sources) == 1:
            on, rows = f"{left.alias}.id = {right.alias}.{conditions.column(right, NUMBERS)}", body.rows + right.rows
        else:
            return body
        joined = Body("", [*body.sources, *added], rows + right.rows * (kind in ("RIGHT JOIN", "FULL JOIN")))
        if dice.chance(20):
            on += f" AND {conditions.between(dice.choice(body.sources), right, dice.choice(['=', '=', '<', '<>']))}"
        if dice.chance(30):
            more = conditions.some(dice.choice([left, right, right])) if dice.chance(85) else None
            on += f" AND {more or self._condition(joined, scope)}"
        if self._may_nest(joined, scope) and dice.chance(35 if kind == "FULL JOIN" else 3):
            on += f" AND {self._test_of_both(left, right, scope.budget // max(joined.rows, 1))}"
        if kind == "CROSS JOIN" and is_small:
            tests.append(on)
            return joined._replace(text=f"{body.text} CROSS JOIN {text}", rows=max(pairs, joined.rows))
        return joined._replace(text=f"{body.text} {kind.removeprefix('CROSS ')} {text} ON {on}")

    def _loosely(self, left: Source, right: Source, *, hashable: bool) -> str:
        """The condition of a join that may give many rows for each."""
        dice, between = self._dice, self._conditions.between
        if hashable:  # PostgreSQL cannot hash a date beside a timestamp
            return " = ".join(f"{side.alias}.{self._conditions.column(side, NUMBERS)}" for side in (left, right))
        if left.is_whole and right.is_whole and dice.chance(12):
            return self._conditions.overlap(left, right)
        if dice.chance(78):
            return between(left, right)
        one, other = between(left, right), between(left, right)
        common = f"({one} AND {self._conditions.some(left)} OR {one} AND {self._conditions.some(right)})"
        unequal = between(left, right, dice.choice(["<", ">=", "IS NOT DISTINCT FROM"]))
        return dice.choice([f"({one} OR {other})", common, unequal, unequal])

    def _may_nest(self, body: Body, scope: Scope) -> bool:
        return scope.depth < _DEPTH_MAX and body.rows * max(len(self._schema.tables[-1].rows), 10) <= scope.budget

    def _condition(self, body: Body, scope: Scope) -> str:
        dice, source = self._dice, self._dice.choice(body.sources)
        if scope.depth < _DEPTH_MAX and dice.chance(24):
            if self._may_nest(body, scope) and dice.chance(35):
                test = self._nested_test([source], scope.budget // max(body.rows, 1), dice.choice([1, 2, 2, 2, 3]))
            else:
                test = self._subquery_test(source, body, scope)
            either = " OR ".join(dice.sample([test, self._conditions.some(source)], 2))
            return f"{dice.maybe(15, 'NOT ')}({either})" if dice.chance(22) else test
        if len(body.sources) > 1 and dice.chance(10):
            return f"({self._conditions.some(source)} OR {self._conditions.some(dice.choice(body.sources))})"
        if len(body.sources) > 1 and dice.chance(20):
            return self._across(source, body)
        return self._conditions.some(source)

    def _across(self, source: Source, body: Body, depth: int = 0) -> str:
        """An OR over several relations, all of whose arms restrict `source`."""
        dice, some, arms = self._dice, self._conditions.some, []
        for _ in range(dice.choice([2, 2, 3])):
            own = self._across(source, body, 1) if not depth and dice.chance(15) else some(source, 1)
            parts = [own, *[some(dice.choice(body.sources), 2)] * dice.chance(65)]
            arms.append(" AND ".join(dice.sample(parts, len(parts))))
        optional = [f"{self._conditions.value(source, PLAIN['a'], nulls=30)} IS NULL"] * dice.chance(15)
        return f"({' OR '.join([*optional, *arms])})"

    # ---- subqueries ------------------------------------------------------------------------------

    def _subquery_test(self, source: Source, body: Body, scope: Scope) -> str:
        dice = self._dice
        correlated = self._may_nest(body, scope) and dice.chance(55)
        inside = scope.inside(body.rows, [source]) if correlated else scope.inside()
        inner = self._body(inside)
        ours, theirs = self._conditions.partners(source, inner.sources[0])
        if dice.chance(50):
            theirs, ours = self._conditions.partners(inner.sources[0], source)
        if correlated and dice.chance(60):
            return f"{dice.maybe(40, 'NOT ')}EXISTS (SELECT 1 {inner.text}{dice.maybe(8, ' LIMIT 1')})"
        first = f"SELECT {theirs} {inner.text} ORDER BY 1{dice.maybe(50, ' DESC')}"
        more, others = self._conditions.partners(source, inner.sources[-1])
        forms = {
            f"{ours} IN (SELECT {dice.maybe(10, 'DISTINCT ')}{theirs} {inner.text})": 40,
            f"{ours} IN ({first} LIMIT 3)": 6,
            f"{ours} IN (SELECT {theirs} {inner.text} GROUP BY 1 HAVING count(*) > 1)": 5,
            f"{ours} NOT IN (SELECT {theirs} {inner.text})": 12,
            f"({ours}, {more}) {dice.maybe(25, 'NOT ')}IN (SELECT {theirs}, {others} {inner.text})": 7,
            f"{ours} {dice.choice(['< ANY', '>= ALL', '= ALL'])} (SELECT {theirs} {inner.text})": 5,
            f"{ours} = ANY (ARRAY(SELECT {theirs} {inner.text}))": 4,
            f"{ours} {dice.choice(['=', '=', '<', '>='])} ({first} LIMIT 1)": 16,
            f"(SELECT count(*) {inner.text}) {dice.choice(['= 0', '> 1'])}": 5,
        }
        return dice.choices(list(forms), list(forms.values()))[0]

    def _test_of_both(self, left: Source, right: Source, budget: int) -> str:
        """A subquery that refers to both sides of a join."""
        dice, between, inner = self._dice, self._conditions.between, self._stored(budget)
        body = f"FROM {inner.table.name} {inner.alias} WHERE {between(left, inner)}"
        if dice.chance(60):
            return f"{dice.maybe(40, 'NOT ')}EXISTS (SELECT 1 {body} AND {between(right, inner, dice.choice('=<>'))})"
        ours, theirs = self._conditions.partners(right, inner)
        return f"{ours} {dice.choice(['IN', 'NOT IN', '< ANY'])} (SELECT {theirs} {body})"

    def _nested_test(self, outer: list[Source], budget: int, levels: int) -> str:
        """EXISTS or IN with more of them inside. Each level may refer to any of the `outer` ones, its parent last."""
        dice, conditions, inner = self._dice, self._conditions, self._stored(budget)
        is_in = dice.chance(30)
        tests = [conditions.between(outer[-1], inner)] * dice.chance(25 if is_in else 90)
        if len(outer) > 1 and dice.chance(45):
            far = dice.choice(outer[:-1])
            tests.append(conditions.between(far, dice.choice([inner, inner, outer[-1]]), dice.choice("===<")))
        tests += [conditions.some(dice.choice([inner, inner, inner, *outer]), 1)] * dice.chance(45)
        rest = 4 * budget // max(inner.rows, 1)  # the other tests keep most rows from the next level
        if levels > 1 and rest >= len(self._schema.tables[-1].rows):
            deeper = self._nested_test([*outer, inner], rest, levels - 1)
            tests.append(f"({conditions.some(inner, 2)} OR {deeper})" if dice.chance(15) else deeper)
        body = f"FROM {inner.table.name} {inner.alias} WHERE {' AND '.join(tests) or 'true'}"
        if is_in:
            ours, theirs = conditions.partners(outer[-1], inner)
            return f"{ours} {dice.maybe(25, 'NOT ')}IN (SELECT {theirs} {body})"
        return f"{dice.maybe(35, 'NOT ')}EXISTS (SELECT 1 {body}{dice.maybe(30, ' LIMIT 1')})"

    def _subquery_value(self, body: Body, scope: Scope) -> str:
        """A number."""
        dice = self._dice
        if dice.chance(20):
            source, table = dice.choice(body.sources), self._table(scope.budget // max(body.rows, 1))
            return f"{table.name}_value({source.alias}.{self._conditions.column(source, NUMBERS)})"
        inner = self._body(scope.inside(body.rows, [dice.choice(body.sources)] * dice.chance(85)))
        source = inner.sources[0]
        value = f"{source.alias}.{self._conditions.column(source, NUMBERS)}"
        keys = [key.operand.of(source.alias) + key.direction() for key in self._conditions.order(source)]
        first = f"(SELECT {value} {inner.text} ORDER BY {', '.join(keys)}, 1 LIMIT 1)"
        total = f"(SELECT {dice.choice(['count', 'min', 'max', 'sum'])}({value}) {inner.text})"
        return dice.choice([first, total, total, f"CASE WHEN EXISTS (SELECT {inner.text}) THEN 1 ELSE 0 END"])

    # ---- select lists ----------------------------------------------------------------------------

    def _select(self, scope: Scope) -> Select:
        """A query. One of its columns at least is a number, so that it can be joined with anything."""
        kinds = [self._plain, self._grouped, self._totals, self._distinct, self._windowed, self._combined]
        return self._dice.choices([*kinds, self._grouped_by_key], [50, 12, 7, 7, 9, 8, 7])[0](scope)

    def _fenced(self, scope: Scope) -> Select:
        """A query without LIMIT, into which a planner may move some of the conditions above it, but not all."""
        dice, body = self._dice, self._body(scope)
        outputs, main = self._outputs(body, 4), body.sources[0]
        keys = dice.some(list(outputs.values()), 2)
        match dice.choice(["distinct", "window", "set"]):
            case "distinct":
                others = [value + dice.maybe(40, " DESC") for value in outputs.values() if value not in keys]
                rest = f"{body.text} ORDER BY {', '.join([*keys, *others])}"
                return self._made(outputs, rest, body, start=f"DISTINCT ON ({', '.join(keys)}) ")
            case "window":
                for name in dice.some(["b", "k"], 2):
                    partition = dice.maybe(90, f"PARTITION BY {', '.join(dice.some(keys, 2))} ")
                    outputs[name] = self._window_call(body, partition)[0]
                return self._made(outputs, body.text, body)
        number = f"{main.alias}.{self._conditions.column(main, NUMBERS)}"
        sets = [f"generate_series(1, {number}::int8 % 3)", f"unnest(ARRAY[{number}, 1])"]
        sets += [f"unnest({main.alias}.l)"] * ("l" in main.columns)
        outputs |= {name: dice.choice(sets) for name in dice.some(["s", "a"], 2)}
        return self._made(outputs, body.text, body._replace(rows=body.rows * 2))

    def _outputs(self, body: Body, most: int) -> dict[str, str]:
        dice, main = self._dice, body.sources[0]
        number = self._conditions.column(main, NUMBERS)
        outputs = {str(number): f"{main.alias}.{number}"}
        for source in dice.choices(body.sources, k=dice.randint(0, most)):
            name = str(self._conditions.column(source))
            outputs.setdefault(name, f"{source.alias}.{name}")
        return outputs

    def _made(self, outputs: dict[str, str], rest: str, body: Body, *, start: str = "", keyed: bool = False) -> Select:
        listed = ", ".join(f"{value} AS {name}" for name, value in outputs.items())
        source = Source(self._alias(), body.sources[0].table, body.rows, tuple(outputs), keyed)
        return Select(f"SELECT {start}{listed} {rest}", source)

    def _limit(self, table: Table) -> str:
        dice = self._dice
        count, skipped = (self._slots.mark(Slot("int8", table, "id", "count", nulls=1)) for _ in range(2))
        limit = dice.choices([f" LIMIT {count}", " LIMIT 1", " FETCH FIRST 3 ROWS WITH TIES", ""], [65, 12, 5, 18])[0]
        return dice.maybe(20, f" OFFSET {skipped}") + limit

    def _sorted(self, select: Select, keys: Sequence[str]) -> Select:
        text = f"{select.text} ORDER BY {', '.join(keys)}{self._limit(select.source.table)}"
        return Select(text, select.source, ordered=True)

    def _sorted_by_all(self, select: Select, percent: int, first: int = 0) -> Select:
        """At times in the order of all its columns. The `first` of them come before the others."""
        dice, numbers = self._dice, range(1, len(select.source.columns) + 1)
        places = [*numbers[:first], *dice.sample(numbers[first:], len(numbers) - first)]
        way = dice.choice(["", "", " DESC", " DESC", " NULLS FIRST"])
        return self._sorted(select, [f"{place}{way}" for place in places]) if dice.chance(percent) else select

    def _plain(self, scope: Scope) -> Select:
        dice, body = self._dice, self._body(scope)
        main, outputs = body.sources[0], self._outputs(body, 6 if scope.depth else 3)
        if main.keyed and dice.chance(70):
            outputs["id"] = f"{main.alias}.id"
        keyed = len(body.sources) == 1 and main.keyed and "id" in outputs
        if dice.chance(15):  # an outer join above must make NULL of these too
            number = next(iter(outputs.values()))
            values = ["1", f"coalesce({number}, 1)", f"{number} + 1", f"({number} IS NULL)::int"]
            outputs["a"] = dice.choice([*values, f"either({number}, 1)", f"either(1, {number})"])
        if dice.chance(8):  # here a condition's NULL differs from false
            outputs["f"] = f"({self._condition(body, scope)})"
        if self._may_nest(body, scope) and dice.chance(14):
            outputs["b"] = self._subquery_value(body, scope)
        if "l" in main.columns and dice.chance(2):
            return self._made(outputs | {"s": f"unnest({main.alias}.l)"}, body.text, body._replace(rows=body.rows * 2))
        if not dice.chance(35 if scope.depth else 60):
            return self._made(outputs, body.text, body, keyed=keyed)
        leading = main if dice.chance(75) else dice.choice(body.sources)
        order = self._conditions.order(leading)
        keys = [key.operand.of(leading.alias) + key.direction() for key in order]
        way = " DESC" * (order[-1].descending != dice.chance(20))
        if scope.depth == 0 and dice.chance(20):  # the ties look alike
            outputs, keyed = {f"c{n}": key.operand.of(leading.alias) for n, key in enumerate(order)}, False
        elif all(source.keyed for source in body.sources):
            keys += [f"{source.alias}.id{way}" for source in (leading, *body.sources)]
        else:
            keys += [f"{place + 1}{way}" for place in range(len(outputs))]
        return self._sorted(self._made(outputs, body.text, body, keyed=keyed), list(dict.fromkeys(keys)))

    def _aggregates(self, body: Body, taken: Sequence[str]) -> dict[str, str]:
        dice, source = self._dice, self._dice.choice(body.sources)
        number = f"{source.alias}.{self._conditions.column(source, NUMBERS)}"
        filtered = f"count(*) FILTER (WHERE {self._conditions.some(source)})"
        totals = ["count(*)", "count(*)", f"count({number})", f"count(DISTINCT {number})", f"sum({number})", filtered]
        name = next(name for name in ("b", "k", "n", "r", "s") if name not in taken)
        return {name: dice.choice(totals)} | {n: v for n, v in self._extremes(source, 0).items() if n not in taken}

    def _extremes(self, source: Source, least: int) -> dict[str, str]:
        dice, conditions = self._dice, self._conditions
        names = [conditions.order(source)[0].operand.column for _ in range(dice.randint(least, 2))]
        usable = [name for name in names if TYPES[name] in (*NUMBERS, *TEXTS, *TIMES)]
        return {name: f"{dice.choice(['min', 'max'])}({source.alias}.{name})" for name in usable}

    def _totals(self, scope: Scope) -> Select:
        dice, body = self._dice, self._body(scope)
        outputs = self._extremes(body.sources[0], 1)
        suffices = any(TYPES[name] in NUMBERS for name in outputs) if scope.depth else bool(outputs)
        if not suffices or dice.chance(25):
            outputs |= self._aggregates(body, list(outputs))
        return self._made(outputs, body.text, body._replace(rows=1))

    def _grouped(self, scope: Scope) -> Select:
        dice, body = self._dice, self._body(scope)
        source = body.sources[0] if dice.chance(70) else dice.choice(body.sources)
        names = [key.operand.column for key in self._conditions.order(source) if key.operand.column in ORDERED]
        keys = {name: f"{source.alias}.{name}" for name in names} or self._outputs(body, 1)
        listed = ", ".join(keys.values())
        grouping = f"ROLLUP ({listed})" if dice.chance(6) else listed
        one = PLAIN[next(iter(keys))]
        tests = ["count(*) > 1", f"{next(iter(keys.values()))} >= {self._conditions.value(source, one, 'low')}"]
        rest = f"{body.text} GROUP BY {grouping}{dice.maybe(20, f' HAVING {dice.choice(tests)}')}"
        select = self._made(keys | self._aggregates(body, list(keys)), rest, body)
        return self._sorted_by_all(select, 25 if scope.depth else 60, len(keys) * dice.chance(80))

    def _grouped_by_key(self, scope: Scope) -> Select:
        """Groups by a primary key, with columns that depend on it. An outer join may have made the key NULL."""
        dice, body = self._dice, self._body(scope)
        candidates = [source for source in body.sources if source.stored and source.table.key]
        if not candidates:
            return self._made(self._outputs(body, 3), body.text, body)
        source = dice.choice(candidates)
        outputs = {name: f"{source.alias}.{name}" for name in ("id", *dice.some(list(TYPES), 4))}
        keys = [f"{source.alias}.{name}" for name in source.table.key]
        keys += [value for name, value in outputs.items() if name in ORDERED and dice.chance(30)]
        if dice.chance(30):
            other = dice.choice(body.sources)
            keys.append(f"{other.alias}.{self._conditions.column(other)}")
        keys = dice.sample(keys, len(keys))
        having = dice.maybe(25, f" HAVING count(*) > 1 OR {self._conditions.some(source._replace(stored=False), 2)}")
        rest = f"{body.text} GROUP BY {', '.join(keys)}{having}"
        select = self._made(outputs | self._aggregates(body, list(outputs)), rest, body)
        order = [*["count(*) DESC"] * dice.chance(40), *keys]
        return self._sorted(select, order) if dice.chance(25 if scope.depth else 60) else select

    def _distinct(self, scope: Scope) -> Select:
        dice, body = self._dice, self._body(scope)
        outputs = self._outputs(body, 2)
        if dice.chance(60):
            return self._sorted_by_all(self._made(outputs, body.text, body, start="DISTINCT "), 50)
        select = self._made(outputs, body.text, body, start=f"DISTINCT ON ({next(iter(outputs.values()))}) ")
        return self._sorted_by_all(select, 100, 1)

    def _window_call(self, body: Body, partition: str) -> tuple[str, list[str]]:
        """A number, and the keys of its window's order if that is total."""
        dice, source = self._dice, body.sources[0]
        number = f"{source.alias}.{self._conditions.column(source, NUMBERS)}"
        keys = [key.operand.of(source.alias) + key.direction() for key in self._conditions.order(source)]
        calls = ["rank()", "dense_rank()", "count(*)", f"sum({number})"]
        frames = ["RANGE BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING", "GROUPS BETWEEN 1 PRECEDING AND 1 FOLLOWING"]
        if is_total := all(one.keyed for one in body.sources) and dice.chance(65):
            keys = [*keys * dice.chance(70), *(f"{one.alias}.id" for one in body.sources)]
            calls += ["row_number()"] * 3 + [
                f"lag({number})",
                f"lead({number}, 2)",
                f"last_value({number})",
                "ntile(4)",
            ]
            frames += ["ROWS 2 PRECEDING", "ROWS BETWEEN 1 FOLLOWING AND 3 FOLLOWING"]
        frame = dice.maybe(30, f" {dice.choice(frames)}")
        return f"{dice.choice(calls)} OVER ({partition}ORDER BY {', '.join(keys)}{frame})", keys * is_total

    def _windowed(self, scope: Scope) -> Select:
        dice, body = self._dice, self._body(scope)
        outputs = self._outputs(body, 3)
        partition = [dice.choice(list(outputs.values()))] * dice.chance(55)
        outputs["b"], keys = self._window_call(body, "".join(f"PARTITION BY {key} " for key in partition))
        if dice.chance(15):
            outputs["k"] = dice.choice(["count(*) OVER ()", self._window_call(body, "")[0]])
        select = self._made(outputs, body.text, body)
        if keys and dice.chance(65):  # the window's own order, in which a LIMIT needs only the first rows
            return self._sorted(select, [*partition, *keys])
        return self._sorted_by_all(select, 30)

    def _combined(self, scope: Scope) -> Select:
        dice, inside = self._dice, scope._replace(depth=max(scope.depth, 1))
        one, other = self._body(inside), self._body(inside)
        outputs, source = self._outputs(one, 3), other.sources[0]
        partners = {}
        for name in list(outputs):
            is_same = name in source.columns and dice.chance(80)
            if partner := name if is_same else self._conditions.column(source, family(TYPES[name])):
                partners[name] = f"{source.alias}.{partner}"
            else:
                del outputs[name]
        word = dice.choice(["UNION ALL"] * 6 + ["UNION", "UNION", "INTERSECT", "EXCEPT", "EXCEPT ALL"])
        rest = f"{one.text} {word} {self._made(partners, other.text, other).text}"
        return self._sorted_by_all(self._made(outputs, rest, one._replace(rows=one.rows + other.rows)), 40)

    def _nearest(self) -> Select:
        tables = [t for t in self._schema.tables if any(index.keys[0].operand.type == "point" for index in t.indexes)]
        table = self._dice.choice(tables or self._schema.tables)
        source = Source(self._alias(), table, len(table.rows))
        where = self._dice.maybe(40, f" WHERE {self._conditions.some(source)}")
        select = Select(f"SELECT id FROM {table.name} {source.alias}{where}", source)
        return self._sorted(select, [f"p <-> {self._slots.mark(Slot('point', table, 'p'))}", "id"])

    # ---- changes ---------------------------------------------------------------------------------

    def change(self, scope: Scope, shift: int) -> str:
        """An UPDATE or a DELETE. New ids are the old ones plus `shift`."""
        dice, conditions, target = self._dice, self._conditions, self._stored(scope.budget)
        name = f"{target.table.name} {target.alias}"
        tests = [self._condition(Body("", [target], target.rows), scope) for _ in range(dice.choice([1, 1, 2]))]
        if target.rows > 200:  # writing is slow, and adds nothing
            tests.append(f"{target.alias}.id % 16 = 3")
        joined = ""
        if dice.chance(25):
            other = self._stored(_JOINED_MAX // max(target.rows, 1))
            joined = f"{other.table.name} {other.alias}"
            tests += [conditions.between(other, target), *([conditions.some(other)] * dice.chance(50))]
        end = f"WHERE {' AND '.join(tests)} RETURNING {target.alias}.*"
        if dice.chance(35):
            return f"DELETE FROM {name} {joined and f'USING {joined} '}{end}"
        column = dice.choice([name for name in (*self._schema.favourites, "id") if name != "k"])
        value = self._slots.mark(Slot(TYPES[column], target.table, column, nulls=0))
        if TYPES[column] in NUMBERS and (column == "id" or dice.chance(50)):
            value = f"{target.alias}.{column} + {shift if column == 'id' else 1}"
        return f"UPDATE {name} SET {column} = {value} {joined and f'FROM {joined} '}{end}"

    def own_writes(self) -> list[str]:
        """Changes for a transaction to make before its query."""
        dice, writes = self._dice, []
        for table in self._schema.tables[:2]:
            rows = [row | {"id": 5000 + n, "k": None} for n, row in enumerate(dice.some(table.rows, 4))]
            writes += [f"INSERT INTO {table.name} VALUES {', '.join(map(values_of, rows))}"] * dice.chance(60)
        return [*writes, self.change(Scope(depth=_DEPTH_MAX), shift=10_000)]
