"""Translates a bound query to DuckDB's SQL over the columnar copy of its tables.

Each node of the query tree becomes a nested SELECT, and `scalars` translates the expressions. If DuckDB's result could
differ from the row executor's, translation raises UnfitError, and the row executor runs the query.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, OutputColumn, Relation
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.columnar import functions
from shardforge.sql.columnar.aggregates import aggregate, sort_key
from shardforge.sql.columnar.layout import name_in_copy, number_of, scale_of, type_in_copy
from shardforge.sql.columnar.scalars import Scalars, with_common_scale
from shardforge.sql.columnar.values import Kind, Ratio, UnfitError, Value
from shardforge.sql.execute.context import Run
from shardforge.sql.types import oids

_BOUNDS = {
    "unbounded_preceding": "UNBOUNDED PRECEDING",
    "preceding": "PRECEDING",
    "current": "CURRENT ROW",
    "following": "FOLLOWING",
    "unbounded_following": "UNBOUNDED FOLLOWING",
}


_UNSUPPORTED_REASONS: dict[type, str] = {
    tree.Join: "a lateral join",
    # DuckDB moves expressions across filters and joins, so it cannot enforce a barrier.
    tree.AllowedRows: "row-level security or a security barrier",
    tree.VirtualScan: "a catalog table",
    tree.FunctionScan: "a function in FROM",
    tree.ProjectSet: "a function that returns rows",
    tree.Distinct: "DISTINCT ON",
    tree.Values: "VALUES",
    tree.Limit: "WITH TIES",
}


class Part(NamedTuple):
    """A column of DuckDB's result. A numeric has either a fixed `scale`, or a per-row scale in column `scale_at`."""

    at: int
    scale: int = 0
    scale_at: int = -1


class Answer(NamedTuple):
    """Describes how to compute one result column from DuckDB's columns.

    A quotient has a `divisor` in addition to its `number`.
    """

    column: OutputColumn
    number: Part
    divisor: Part | None = None
    kind: Kind = "quotient"


class Translation(NamedTuple):
    """A translated query: its SQL, the tables that it reads, and the description of its result columns."""

    sql: str
    tables: tuple[Table, ...]
    columns: dict[int, set[int]]
    """The ids of the columns that it reads, by table number."""
    answers: tuple[Answer, ...]
    surely: bool
    """Whether the query computes nothing that could raise an error in DuckDB."""


def translate(query: tree.Query, run: Run, *, ordered: bool = True, wide: bool = False) -> Translation:
    """Translate a query. Raises UnfitError.

    `ordered` requires the row order that clients expect. `wide` gives all numerics 38 digits.
    """
    if ordered and not _sorts_or_groups(query.root):
        raise UnfitError("a result without an order")
    translator = _Translator(run, wide=wide)
    inner = translator.relation(query.root)
    parts: list[str] = []
    answers = []
    for output in query.outputs:
        value = translator.scalars.columns[output.column]
        answers.append(_answer(output, value, parts))
    if not translator.tables:
        raise UnfitError("no table")
    sql = f"SELECT {', '.join(parts)} FROM ({inner})"
    tables = tuple(translator.tables.values())
    return Translation(sql, tables, translator.columns, tuple(answers), not translator.scalars.computes)


def _sorts_or_groups(relation: Relation) -> bool:
    """Whether the query sorts, groups or deduplicates its result.

    Otherwise clients expect rows in insertion order, which DuckDB does not reproduce.
    """
    match relation:
        case tree.Project(input=inner) | tree.Filter(input=inner) | tree.Limit(input=inner):
            return _sorts_or_groups(inner)
        case tree.With(body=body):
            return _sorts_or_groups(body)
    return isinstance(relation, tree.Sort | tree.Aggregate | tree.Distinct)


def _pushed_down(relation: Relation, parts: list[tree.Expression]) -> tuple[Relation, list[tree.Expression]]:
    """Push single-side conditions into a join's inputs. Returns the join and the remaining conditions.

    DuckDB would evaluate a condition that may raise an error only after all joins.
    """
    if not isinstance(relation, tree.Join) or relation.kind not in ("inner", "cross", "left"):
        return relation, parts
    sides = [relation.left, relation.right]
    for position in range(1 if relation.kind == "left" else 2):
        columns = set(walk.columns_of(sides[position]))
        moves = [walk.references(part) <= columns and not walk.has(part, tree.Subquery) for part in parts]
        side_condition = walk.conjunction([part for part, moved in zip(parts, moves, strict=True) if moved])
        parts = [part for part, moved in zip(parts, moves, strict=True) if not moved]
        if side_condition is not None:
            sides[position] = tree.Filter(sides[position], side_condition)
    return replace(relation, left=sides[0], right=sides[1]), parts


def _answer(output: OutputColumn, value: Value, parts: list[str]) -> Answer:
    if value.compared:
        raise UnfitError("a number that is computed from an average")
    if output.type == oids.BPCHAR and output.typmod < 0:
        raise UnfitError("a char(n) whose length is not known")  # the copy omits its trailing blanks
    if value.ratio is None:
        return Answer(output, _part(value, parts))
    return Answer(output, _part(value.ratio.dividend, parts), _part(value.ratio.divisor, parts), value.ratio.kind)


def _part(value: Value, parts: list[str]) -> Part:
    at = len(parts)
    parts.append(f"{value.sql} p{at}")
    if value.scale_sql is None:
        return Part(at, value.scale or 0)
    parts.append(f"{value.scale_sql} p{at + 1}")
    return Part(at, value.scale or 0, at + 1)


class _Translator:
    """Translates each relation to a SELECT whose columns are named after their ids.

    Column 7 is c7, plus s7 if it is a numeric with a per-row scale. A quotient is c7 and d7, with scales s7 and t7.
    """

    def __init__(self, run: Run, *, wide: bool) -> None:
        self.scalars = Scalars(run, self._subquery, wide=wide)
        self.tables: dict[int, Table] = {}
        self.columns: dict[int, set[int]] = {}
        self._ctes: dict[int, dict[ColumnId, Value]] = {}

    def relation(self, relation: Relation) -> str:
        """Translate a relation to a SELECT."""
        scalars = self.scalars
        match relation:
            case tree.Scan(table=table, columns=columns):
                return self._scan(table, columns)
            case tree.Filter(input=inner, condition=condition):
                inner, rest = _pushed_down(inner, walk.conjuncts(condition))
                source = self.relation(inner)
                return f"SELECT * FROM ({source}) WHERE {scalars.condition(walk.conjunction(rest))}"
            case tree.Project(input=inner, outputs=outputs):
                source = self.relation(inner)
                return f"SELECT {self._named(self._fitting(outputs))} FROM ({source})"
            case tree.Join(lateral=False):
                return self._join(relation)
            case tree.Aggregate():
                return self._aggregate(relation)
            case tree.Window():
                return self._window(relation)
            case tree.Sort(input=inner, keys=keys):
                source = self.relation(inner)
                return f"SELECT * FROM ({source}) ORDER BY {', '.join(map(self._sort_key, keys))}"
            case tree.Limit(input=inner, limit=limit, offset=offset, with_ties=False):
                source = self.relation(inner)
                for word, number in (("LIMIT", limit), ("OFFSET", offset)):
                    if number is not None:
                        source += f" {word} {scalars.compared(number).sql}"
                return source
            case tree.Distinct(input=inner, on=()):
                source = self.relation(inner)
                made = walk.columns_of(inner)
                if any(scalars.columns[column].ratio or scalars.columns[column].scale_sql for column in made):
                    raise UnfitError("different numbers that differ in scale")
                return f"SELECT DISTINCT * FROM ({source})"
            case tree.Values(columns=columns, rows=(row,)):
                values = [(column, scalars.shown(part)) for column, part in zip(columns, row, strict=True)]
                return f"SELECT {self._named(values)}"
            case tree.SetOperation():
                return self._set_operation(relation)
            case tree.With(ctes=ctes, body=body):
                return self._with(ctes, body)
            case tree.CteScan(name=name, columns=columns):
                return self._cte_scan(name, columns)
        raise UnfitError(_UNSUPPORTED_REASONS.get(type(relation), type(relation).__name__))

    def _fitting(self, outputs: Sequence[tuple[ColumnId, tree.Expression]]) -> list[tuple[ColumnId, Value]]:
        """Translate the outputs that DuckDB can compute. As in PostgreSQL, an unused output need not be computed."""
        values = []
        for column, expression in outputs:
            try:
                values.append((column, self.scalars.shown(expression)))
            except UnfitError as error:
                if walk.is_volatile(expression):
                    raise
                self.scalars.columns.unfit[column] = error
        return values

    def _named(self, values: Sequence[tuple[ColumnId, Value]]) -> str:
        """Build a select list, and bring its columns into scope."""
        return ", ".join(part for column, value in values for part in self._parts(column, value)) or "1 nothing"

    def _parts(self, column: ColumnId, value: Value) -> Iterator[str]:
        if value.ratio is None:
            named = value._replace(sql=f"c{column}", scale_sql=value.scale_sql and f"s{column}")
            written = [(value, named)]
        else:
            dividend, divisor, kind = value.ratio
            named_dividend = dividend._replace(sql=f"c{column}", scale_sql=dividend.scale_sql and f"s{column}")
            named_divisor = divisor._replace(sql=f"d{column}", scale_sql=divisor.scale_sql and f"t{column}")
            named = Value("", ratio=Ratio(named_dividend, named_divisor, kind))
            written = [(dividend, named_dividend), (divisor, named_divisor)]
        for before, after in written:
            yield f"{before.sql} {after.sql}"
            if before.scale_sql is not None:
                yield f"{before.scale_sql} {after.scale_sql}"
        self.scalars.columns[column] = named

    def _scan(self, table: Table, columns: Sequence[tuple[ColumnId, int]]) -> str:
        by_id = {column.id: column for column in table.columns}
        values = []
        for column, attnum in columns:
            stored = by_id.get(attnum)
            if stored is None or type_in_copy(stored) is None:
                reason = f"column {stored.name if stored else 'ctid'} of table {table.name}"
                self.scalars.columns.unfit[column] = UnfitError(reason, "a type that is not in the copy")
                continue
            scale = scale_of(stored.typmod) if stored.type_oid == oids.NUMERIC else None
            values.append((column, Value(f"c{attnum}", scale)))
        self.tables[number_of(table)] = table
        self.columns.setdefault(number_of(table), set()).update(attnum for _, attnum in columns)
        return f"SELECT {self._named(values)} FROM {name_in_copy(table)}"

    def _join(self, join: tree.Join) -> str:
        left, right = self.relation(join.left), self.relation(join.right)
        if join.condition is None and join.kind in ("cross", "inner"):
            return f"SELECT * FROM ({left}) CROSS JOIN ({right})"
        condition = self.scalars.condition(join.condition)
        return f"SELECT * FROM ({left}) {join.kind.upper()} JOIN ({right}) ON {condition}"

    def _set_operation(self, operation: tree.SetOperation) -> str:
        if operation.orders:
            raise UnfitError("a set operation under a nondeterministic collation")
        left, right, columns = self.relation(operation.left), self.relation(operation.right), self.scalars.columns
        sides = [columns[c] for c in operation.left_columns], [columns[c] for c in operation.right_columns]
        for position, (one, other) in enumerate(zip(*sides, strict=True)):
            if one.ratio or other.ratio or one.compared or other.compared:
                raise UnfitError("a union of quotients")
            if one.scale_sql or other.scale_sql or one.scale != other.scale:
                if not operation.all or operation.op != "union":
                    raise UnfitError("a union of numbers that differ in scale")
                scale = max(one.scale or 0, other.scale or 0)
                for side, value in zip(sides, with_common_scale([one, other]), strict=True):
                    side[position] = value._replace(scale=scale, scale_sql=value.shown_scale)
        word = f"{operation.op.upper()}{' ALL' if operation.all else ''}"
        parts = [
            f"SELECT {self._named(list(zip(operation.columns, side, strict=True)))} FROM ({source})"
            for side, source in zip(sides, (left, right), strict=True)
        ]
        return f"({parts[0]}) {word} ({parts[1]})"

    def _sort_key(self, key: tree.SortKey) -> str:
        return sort_key(self.scalars, key)

    # ---- groups ----------------------------------------------------------------------------------

    def _aggregate(self, groups: tree.Aggregate) -> str:
        source = self.relation(groups.input)
        keys = [(column, self.scalars.shown(expression)) for column, expression in groups.keys]
        if any(value.ratio or value.scale_sql or value.compared for _, value in keys):
            raise UnfitError("groups of numbers that differ in scale")
        if groups.sets is None:
            grouped = ", ".join(str(place + 1) for place in range(len(keys)))
        else:  # name the keys, because GROUPING() refers to them by name
            named = [(column, value._replace(sql=f"g{column}")) for column, value in keys]
            key_columns = "".join(f", {value.sql} g{column}" for column, value in keys)
            source, keys = f"SELECT *{key_columns} FROM ({source})", named
            sets = (", ".join(keys[place][1].sql for place in places) for places in groups.sets)
            grouped = f"GROUPING SETS ({', '.join(f'({places})' for places in sets)})"
        calls = [(column, aggregate(self.scalars, call)) for column, call in groups.calls]
        for column, places in groups.grouping:
            calls.append((column, Value(f"GROUPING({', '.join(keys[place][1].sql for place in places)})::INTEGER")))
        # Without a key or an aggregate, DuckDB would not treat the rows as one group.
        selected = self._named([*keys, *calls]) if keys or calls else "count(*) nothing"
        return f"SELECT {selected} FROM ({source}){f' GROUP BY {grouped}' if grouped else ''}"

    # ---- windows ---------------------------------------------------------------------------------

    def _window(self, window: tree.Window) -> str:
        source, scalars = self.relation(window.input), self.scalars
        parts = []
        if window.partition_by:
            parts.append(f"PARTITION BY {', '.join(scalars.compared(key).sql for key in window.partition_by)}")
        if window.order_by:
            parts.append(f"ORDER BY {', '.join(map(self._sort_key, window.order_by))}")
        over = f" OVER ({' '.join([*parts, self._frame(window.frame)])})"
        over_unframed = f" OVER ({' '.join(parts)})"
        values = [(column, self._window_call(call, over, over_unframed)) for column, call in window.calls]
        return f"SELECT *, {self._named(values)} FROM ({source})"

    def _frame(self, frame: tree.Frame) -> str:
        bounds = []
        for kind, offset in ((frame.start, frame.start_offset), (frame.end, frame.end_offset)):
            if offset is not None and frame.mode == "range":
                raise UnfitError("a window over a range of values")
            amount = "" if offset is None else f"{self._count(offset, 0)} "
            bounds.append(amount + _BOUNDS[kind])
        excluded = f" EXCLUDE {frame.exclude.upper()}" if frame.exclude else ""
        return f"{frame.mode.upper()} BETWEEN {bounds[0]} AND {bounds[1]}{excluded}"

    def _count(self, expression: tree.Expression, minimum: int) -> int:
        """Return the constant row count in a window's frame or function argument.

        Raises UnfitError for NULL or a value below `minimum`, for which DuckDB may succeed where PostgreSQL fails.
        """
        known = self.scalars.constant(expression)
        if known is None or known.value is None or known.value < minimum:
            raise UnfitError("a window whose number of rows varies, or is out of range")
        return int(known.value)

    def _window_call(self, call: tree.WindowCall, over: str, whole: str) -> Value:
        if call.aggregate is not None:
            aggregate_call = call.aggregate
            if call.filter is not None and aggregate_call.filter is None:
                aggregate_call = replace(aggregate_call, filter=call.filter)
            return aggregate(self.scalars, aggregate_call, over)
        scalars = self.scalars
        args = [scalars.compared(arg) for arg in call.args]
        written = ", ".join(arg.sql for arg in args)
        if call.name in ("row_number", "rank", "dense_rank", "percent_rank", "cume_dist"):
            return Value(f"{call.name}(){whole}")
        if call.name == "ntile":
            return Value(f"(ntile({self._count(call.args[0], 1)}){whole})::INTEGER")
        if call.name == "nth_value":
            written = f"{args[0].sql}, {self._count(call.args[1], 1)}"
        if call.name in ("lag", "lead", "first_value", "last_value", "nth_value") and len(args) < 3:
            if args[0].compared or args[0].scale_sql:
                raise UnfitError("a window over numbers that differ in scale")
            return Value(f"{call.name}({written}){whole if call.name in ('lag', 'lead') else over}", args[0].scale)
        raise UnfitError(f"window function {call.name}")

    # ---- subqueries ------------------------------------------------------------------------------

    def _with(self, ctes: Sequence[tree.Cte], body: Relation) -> str:
        parts = []
        for cte in ctes:
            if cte.recursive is not None or isinstance(cte.query, tree.Change):
                raise UnfitError("a recursive or changing WITH query")
            parts.append(f"w{cte.name} AS MATERIALIZED ({self.relation(cte.query)})")
            scope = self.scalars.columns
            self._ctes[cte.name] = {column: scope[column] for column in cte.columns if column not in scope.unfit}
        return f"WITH {', '.join(parts)} {self.relation(body)}"

    def _cte_scan(self, name: int, columns: Sequence[tuple[ColumnId, ColumnId]]) -> str:
        known = self._ctes.get(name)
        if known is None:
            raise UnfitError("a WITH query")
        unfit = self.scalars.columns.unfit
        unfit.update((new, unfit[old]) for new, old in columns if old not in known)
        return f"SELECT {self._named([(new, known[old]) for new, old in columns if old in known])} FROM w{name}"

    def _subquery(self, subquery: tree.Subquery) -> Value:
        inner = self.relation(subquery.query.root)
        if subquery.kind == "exists":
            return Value(f"EXISTS ({inner})")
        value = self.scalars.columns[subquery.query.outputs[0].column]
        if subquery.kind == "scalar":
            if value.ratio is not None:
                value = self.scalars.compared(tree.ColumnRef(subquery.query.outputs[0].column, oids.NUMERIC))
            if value.scale_sql is not None:
                raise UnfitError("a subquery's number that differs in scale")
            return value._replace(sql=f"(SELECT {value.sql} FROM ({inner}))")
        match subquery:
            case tree.Subquery(kind="any", test=tree.Call(proc=proc, args=(left, tree.ColumnRef(column=column)))) if (
                proc in functions.equalities() and column == subquery.query.outputs[0].column and value.ratio is None
            ):
                sought, found = with_common_scale([self.scalars.compared(left), value])
                return Value(f"({sought.sql} IN (SELECT {found.sql} FROM ({inner})))")
        raise UnfitError(f"a subquery with {subquery.kind}")
