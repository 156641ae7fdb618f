"""Binds a long VALUES list (`parse.long_values`) without building an expression for each of its cells.

Cells are grouped into *forms*: the cells of one column that have the same kind of literal and the same cast. For
example, `(1, 'a'::text), (2, 'b'::text), ...` has two forms, however many rows it has. `_Binding` binds one example of
each form to an expression over a placeholder, and coerces it to its column's type. `CellReader` then parses the cells'
literals. The values become a single constant, or a single parameter if other lists share the plan. The result is a scan
of `ListedRows`, which evaluates each cell's expression on its value at run time.

If anything is invalid or unusual, the functions here return None. The caller then parses and binds the rows one by one,
which reports errors and their positions as PostgreSQL does.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any, Final

from shardforge.errors import DatabaseError
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.bind import walk
from shardforge.sql.bind.dispatch import bind_in
from shardforge.sql.bind.expressions import polymorphic
from shardforge.sql.bind.expressions.casts import (
    EXPLICIT,
    choose_common_type,
    coerce_to_common,
    coerce_to_target,
    common_typmod,
)
from shardforge.sql.bind.expressions.coercion import REG_TYPES
from shardforge.sql.bind.expressions.domains import in_domains
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.tables import assign, bind_column_default
from shardforge.sql.bind.tree import (
    Call,
    Collated,
    ColumnRef,
    Const,
    Expression,
    FunctionScan,
    ListedRows,
    Param,
    Placeholder,
    Project,
    Relation,
    Subquery,
)
from shardforge.sql.bind.typenames import written_type
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Column, Table
from shardforge.sql.parse.literal_rows import NAME
from shardforge.sql.parse.long_values import Cells, Form, Kind, LongValues
from shardforge.sql.parse.statements import value_lists
from shardforge.sql.types import oids
from shardforge.sql.types.base import TypeSettings
from shardforge.sql.types.datetime.relative_literals import depends_on_now
from shardforge.sql.types.registry import input_function, is_row_type

_TYPES: Final = {Kind.INT4: oids.INT4, Kind.INT8: oids.INT8, Kind.NUMERIC: oids.NUMERIC, Kind.STRING: oids.UNKNOWN}
_INTERNAL: Final = 2281
_PARAMETERS_MAX: Final = 65535
_LITERAL_CACHE_SIZE: Final = 64
"""Size of each form's cache of parsed literals. Rows often repeat a value, such as a date or a status."""


class _NotPlainError(Exception):
    """A cell must be bound individually."""


@dataclass(frozen=True, slots=True)
class CellReader:
    """Parses the strings and numbers of a VALUES list, and of any other list with the same forms."""

    location: int
    """The location of the list that was bound."""
    inputs: tuple[tuple[int, int] | None, ...]
    """The type and typmod to parse each form's literals as; None if its values need no parsing."""

    def read(self, cells: Cells, settings: TypeSettings) -> Cells | None:
        """Parse the cells. Returns None if a literal is not a valid constant of its type."""
        readers = [None if given is None else _reader(*given, settings) for given in each(self.inputs)]
        parsed = Cells()
        try:
            for forms, values in cells.blocks:
                pairs = zip(map(readers.__getitem__, forms), values, strict=True)
                parsed.blocks.append((forms, [value if read is None else read(value) for read, value in pairs]))
                yield_point()
        except DatabaseError, _NotPlainError:
            return None
        return parsed


def _reader(type_oid: int, typmod: int, settings: TypeSettings) -> Callable[[str], Any]:
    read = input_function(type_oid, settings, typmod)

    @lru_cache(maxsize=_LITERAL_CACHE_SIZE)
    def constant(text: str) -> Any:
        if depends_on_now(type_oid, text):
            raise _NotPlainError
        return read(text)

    return constant


def ordinary(scope: Scope, lists: list[Node]) -> list[Node]:
    """Expand a long VALUES list to ordinary parse nodes. A plan built from these cannot be reused for other rows."""
    if NAME not in lists[0]:
        return lists
    if scope.shared.env.cell_readers is not None:
        scope.shared.env.cell_readers.append(None)
    return value_lists(lists[0][NAME])


def query_values(scope: Scope, values: LongValues) -> tuple[Relation, list[tuple[int, int]]] | None:
    """Bind VALUES in a query. Returns (the rows, each column's type and typmod)."""
    return _attempt(scope, values, _Binding.for_query)


def inserted_values(
    scope: Scope, values: LongValues, table: Table, columns: Sequence[Column], omits: Callable[[Column, bool], bool]
) -> tuple[Relation, list[Column]] | None:
    """Bind VALUES for these columns of a table. Returns (the rows, the columns that they supply).

    `omits(column, only_defaults)` returns whether a column gets its default regardless of the given values.
    `only_defaults` is true if all of its cells are DEFAULT.
    """
    return _attempt(scope, values, partial(_Binding.for_insert, table=table, columns=columns, omits=omits))


def _attempt[T](scope: Scope, values: LongValues, bind: Callable[[_Binding], T]) -> T | None:
    """Bind the list. On failure, restore the inferred parameter types and return None."""
    shared, env, clause = scope.shared, scope.shared.env, scope.clause
    types, domains, untyped = list(env.parameter_types), dict(env.parameter_domains), dict(shared.untyped)
    try:
        if not env.keep_conversions:
            return bind(_Binding(scope, values))
    except DatabaseError, _NotPlainError:
        scope.clause = clause
        env.parameter_types[:], env.parameter_domains, shared.untyped = types, domains, untyped
    return None


@dataclass(slots=True)
class _Step:
    """The binding of one form's cells. Parameter cells have a separate step for each declared type."""

    form: Form
    expression: Expression | None = None
    """An expression over a Placeholder for the cell's value, or None for DEFAULT."""
    inferred: tuple[int, int, int] | None = None
    """The type, typmod and domain inferred for a string or an untyped parameter."""


class _Binding:
    """One attempt at binding a list."""

    def __init__(self, scope: Scope, values: LongValues) -> None:
        self._scope = scope
        self._values = values
        self._steps: list[_Step] = []
        self._cells = values.cells
        self._untyped: list[tuple[int, _Step]] = []
        """The parameters whose types are inferred from this list."""
        for form, example in zip(each(values.forms), values.examples, strict=True):
            self._steps.append(self._step(form, example, _TYPES.get(form.kind, oids.UNKNOWN)))
        self._used = self._steps
        if values.has_parameters:
            self._divide_parameters()
        self._columns: list[list[_Step]] = [[] for _ in range(values.width)]
        for step in self._used:
            self._columns[step.form.column].append(step)

    def _step(self, form: Form, example: Node, source: int) -> _Step:
        scope, step = self._scope, _Step(form)
        if form.kind is Kind.OTHER:
            step.expression = None if "SetToDefault" in example else bind_in(scope, example, "values")
            return step
        step.expression = Placeholder(source)
        if form.text:
            cast = example.get("TypeCast")
            if cast is None or "A_Const" not in cast["arg"]:
                raise _NotPlainError
            target, typmod, domain = written_type(scope.shared, cast["typeName"])
            coerced = coerce_to_target(scope, self._typed(step, target, typmod, domain), target, typmod, EXPLICIT)
            if coerced is None:
                raise _NotPlainError
            step.expression = in_domains(scope.shared, coerced, domain)
        return step

    def _divide_parameters(self) -> None:
        """Create a step for each declared parameter type. A form's original step handles its untyped parameters."""
        values, types = self._values, self._scope.shared.env.parameter_types
        is_parameter = [form.kind is Kind.PARAMETER for form in values.forms]
        numbers = {(number, 0): number for number in range(len(self._steps))}
        used = {number: step for number, step in enumerate(self._steps) if not is_parameter[number]}
        self._cells = Cells()
        for forms, indexes in values.cells.blocks:
            divided = list(forms)
            for position, (form, index) in enumerate(zip(forms, indexes, strict=True)):
                if not is_parameter[form]:
                    continue
                if not 0 <= index < _PARAMETERS_MAX:
                    raise _NotPlainError
                if index >= len(types):
                    types += [None] * (index + 1 - len(types))
                declared = types[index] or 0
                number = divided[position] = numbers.setdefault((form, declared), len(self._steps))
                if number == len(self._steps):
                    self._steps.append(self._step(values.forms[form], values.examples[form], declared))
                step = used[number] = self._steps[number]
                if not declared:
                    self._untyped.append((index, step))
            self._cells.blocks.append((divided, indexes))
            yield_point()
        self._used = list(used.values())

    def _typed(self, step: _Step, target: int, typmod: int, domain: int = 0) -> Expression:
        """The step's expression; a string or an untyped parameter gets this type."""
        if step.expression is None:
            raise _NotPlainError
        if step.form.kind is Kind.OTHER or step.expression.type != oids.UNKNOWN:
            return step.expression
        if target in REG_TYPES or target in polymorphic.TYPES or target == oids.UNKNOWN or is_row_type(target):
            raise _NotPlainError
        step.inferred = target, typmod, domain
        return Placeholder(target)

    def for_query(self) -> tuple[Relation, list[tuple[int, int]]]:
        """Coerce each column to its common type."""
        scope, types = self._scope, []
        for steps in self._columns:
            given = [step.expression for step in each(steps) if step.expression is not None]
            if len(given) < len(steps) or walk.is_volatile(given):  # rows that are never fetched must have no effect
                raise _NotPlainError
            target = choose_common_type(scope, given, "VALUES", ())
            types.append((target, common_typmod(given, target)))
            for step in each(steps):
                step.expression = coerce_to_common(scope, self._typed(step, target, -1), target, "VALUES", None)
        return self._scan(), types

    def for_insert(
        self, table: Table, columns: Sequence[Column], omits: Callable[[Column, bool], bool]
    ) -> tuple[Relation, list[Column]]:
        """Coerce each column to the type of its target column."""
        scope, supplied = self._scope, {}
        for place, (column, steps) in enumerate(zip(columns, self._columns, strict=True)):
            only_defaults = all(step.expression is None for step in steps)
            if omits(column, only_defaults):
                if not only_defaults:
                    raise _NotPlainError
                continue
            supplied[place] = column
            for step in each(steps):
                if step.expression is None:
                    default = bind_column_default(scope.shared, table, column)
                    step.expression = default or Const(None, column.type_oid, column.typmod)
                else:
                    typed = self._typed(step, column.type_oid, column.typmod, column.domain)
                    step.expression = assign(scope, column, typed, None)
        if not supplied:
            raise _NotPlainError
        scan = self._scan()
        if len(supplied) == len(columns):
            return scan, list(columns)
        refs = [ColumnRef(scan.columns[0][place], column.type_oid, column.typmod) for place, column in supplied.items()]
        return Project(scan, tuple((scope.shared.new_column(), column) for column in refs)), list(supplied.values())

    def _scan(self) -> FunctionScan:
        shared, values = self._scope.shared, self._values
        expressions = tuple(step.expression or Const(None, oids.TEXT) for step in each(self._steps))
        if any(map(_needs_its_row, walk.nodes(expressions))):
            raise _NotPlainError
        self._infer_parameters()
        reader = CellReader(values.location, tuple(map(_input_type, each(self._steps))))
        parsed = reader.read(self._cells, shared.env.settings)
        if parsed is None:
            raise _NotPlainError
        cells: Const | Param = Const(parsed, _INTERNAL)
        if shared.env.cell_readers is not None:
            cells = Param(len(shared.env.cell_readers), _INTERNAL)
            shared.env.cell_readers.append((reader, parsed))
        indirect = tuple(step.form.kind is Kind.PARAMETER for step in each(self._steps))
        rows = ListedRows(cells, expressions, indirect, values.width, values.count, oids.RECORD)
        return FunctionScan((rows,), (tuple(shared.new_column() for _ in range(values.width)),))

    def _infer_parameters(self) -> None:
        env = self._scope.shared.env
        for index, step in each(self._untyped):
            if step.inferred is None or env.parameter_types[index] not in (None, 0, step.inferred[0]):
                raise _NotPlainError
            env.parameter_types[index], _, domain = step.inferred
            if domain:
                env.parameter_domains[index] = domain


def _input_type(step: _Step) -> tuple[int, int] | None:
    """The type and typmod to parse a step's literals as; None if its values need no parsing."""
    if step.form.kind is Kind.NUMERIC:
        return oids.NUMERIC, -1
    if step.form.kind is not Kind.STRING or step.inferred is None or step.inferred[0] in (oids.TEXT, oids.VARCHAR):
        return None
    return step.inferred[:2]


def _needs_its_row(node: Any) -> bool:
    """Whether a node prevents its cell from being evaluated before the rest of the statement runs."""
    if isinstance(node, Call):
        return node.retset or (node.volatile == "v" and node.proc >= FIRST_USER_OID)
    return isinstance(node, (Subquery, ColumnRef, Collated))
