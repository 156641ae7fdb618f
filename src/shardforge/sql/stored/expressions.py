"""Records, compares and renames the stored expressions of tables, domains and parameters.

A descriptor stores an expression, such as a CHECK or a default, as one string that holds its SQL text and its bindings.
The bindings record the object that each name resolved to at creation. To create one, DDL builds a `NewExpression`,
binds its `node`, and calls `stored`. An `ExpressionContext` (`place`) gives the table and type that it is bound for.

Partitions and children share an expression with their parent table, but have different column numbers. The text
therefore uses unqualified column names, and the bindings include neither those columns nor the table's row type.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from typing import Any

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import BindEnvironment, bind_default, bind_table_expression, tree, walk
from shardforge.sql.bind.definitions import MARK, NewDefinition, Node, assigned, is_unbound, marked, stored_expression
from shardforge.sql.bind.equality import same
from shardforge.sql.bind.routines import operator_by_oid
from shardforge.sql.bind.tables import NEXTVAL, SYSTEM_COLUMNS
from shardforge.sql.catalog.bindings import Binding, Bindings, BoundRow, Sort
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Column, Sequence, Table, View, fields_of
from shardforge.sql.catalog.expressions.contexts import ExpressionContext, value_table
from shardforge.sql.catalog.expressions.form import (
    OWN_ROW,
    PART,
    STORED_ROW,
    StoredExpression,
    has_whole_row,
    packed,
    sql_of,
    unpacked,
)
from shardforge.sql.catalog.indexes import IndexColumn
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse import deparse_expression, parse_expression
from shardforge.sql.stored.rules import all_of, reference
from shardforge.sql.stored.triggers import bind_condition
from shardforge.sql.types import oids
from shardforge.sql.types.registry import is_row_type


class NewExpression:
    """An expression that is being bound for the first time. Binding its `node` records what its names resolve to."""

    def __init__(self, node: Node, context: ExpressionContext, *, is_spelled: bool = False) -> None:
        """An untyped literal or ROW takes the type of `context`.

        `is_spelled` means that `node` was parsed from the legacy format of release 0.6.0, which embeds oids in the
        text.
        """
        self._place = context
        self.definition = NewDefinition()
        self.definition.is_expression = True
        self.definition.is_spelled = self.definition.has_all_casts = is_spelled
        self._written = self.node = marked(_mapped(node, lambda _: None), self.definition)
        self._result = 0
        if context.type and (is_untyped(node) or ("RowExpr" in node and is_row_type(context.type))):
            self.assign(context.type)

    def assign(self, type_oid: int) -> None:
        """Coerce the value to a type, with a cast that is not printed."""
        self._result, self.node = type_oid, assigned(self._written, type_oid)

    def stored(
        self, catalog: CatalogSnapshot, bound: tree.Expression, labels: Mapping[tuple[str, ...], tuple[str, ...]] = {}
    ) -> str:
        """The string to store in a descriptor, given the `bound` form of `node`.

        `labels` renames functions in the text.
        """
        recorded, table = self.definition.bindings(), self._place.table
        own = 0 if table is None else table.type_oid
        rows = tuple(row for row in recorded.rows if table is None or row.oid != table.id or _has_fields(bound, own))
        has_whole_row_ref = any(map(_is_whole_row, walk.nodes(bound)))

        def stored_binding(name: Binding) -> Binding:
            is_part = name.sort is Sort.CONSTANT and name.oid and name.oid not in self.definition.used_objects
            types = tuple(OWN_ROW if has_whole_row_ref and oid == own else oid for oid in name.types)
            written = labels.get(name.written, name.written) if name.sort is Sort.FUNCTION else name.written
            return replace(name, written=written, types=types, value=PART if is_part else name.value)

        names = (*map(stored_binding, recorded.names), *self._implied(catalog, recorded, rows))
        text = deparse_expression(_Normalizer(self._place, recorded, labels).of(self._written))
        return packed(StoredExpression(text, Bindings(names, rows), self.definition.is_spelled))

    def _implied(self, catalog: CatalogSnapshot, recorded: Bindings, rows: tuple[BoundRow, ...]) -> Iterator[Binding]:
        """Yield the implicit dependencies: the result type, the functions of user-defined operators, and row types."""
        if self._result:
            yield Binding(Sort.TYPE, (), oid=self._result)
        user_operators = (name for name in recorded.names if name.sort is Sort.OPERATOR and name.oid >= FIRST_USER_OID)
        for number, name in enumerate(user_operators):
            operator = operator_by_oid(catalog, name.written[-1], name.oid)
            assert operator is not None, "it was just bound"
            yield Binding(Sort.FUNCTION, (), details=(str(number),), oid=operator.oprcode)
        for number, row in enumerate(rows):
            type_oid = getattr(catalog.relation_by_id(row.oid), "type_oid", row.oid)
            yield Binding(Sort.TYPE, (), details=(str(number),), oid=type_oid)


def _is_whole_row(part: object) -> bool:
    return isinstance(part, tree.RowExpr) and part.whole


def _has_fields(bound: tree.Expression, row_type: int) -> bool:
    """Whether an expression builds a value of its table's row type, or selects a field from such a value.

    A reference to the current row does not count.
    """
    for part in walk.nodes(bound):
        row = part.arg if isinstance(part, tree.FieldSelect) else part
        builds_or_selects = row is not part or isinstance(part, tree.RowExpr | tree.Const)
        if builds_or_selects and row.type & ~1 == row_type and not _is_whole_row(row):
            return True
    return False


def constant_of(node: Node) -> Node:
    """The A_Const that an expression consists of, ignoring COLLATE. Otherwise an empty node."""
    return constant_of(node["CollateClause"]["arg"]) if "CollateClause" in node else node.get("A_Const", {})


def is_untyped(node: Node) -> bool:
    """Whether an expression is a literal without a type of its own."""
    constant = constant_of(node)
    return "sval" in constant or bool(constant.get("isnull"))


def _mapped(node: Any, change: Callable[[Node], Node | None]) -> Any:
    """Copy a parse tree without its `MARK` entries, replacing each node for which `change` returns a new one."""
    if isinstance(node, list):
        return [_mapped(item, change) for item in node]
    if not isinstance(node, dict):
        return node
    yield_point()
    return change(node) or {key: _mapped(value, change) for key, value in node.items() if key != MARK}


def _words(items: list[Node]) -> list[str]:
    """The parts of a name. A star or a subscript gives an empty string."""
    return [item.get("String", {}).get("sval", "") for item in items]


def _call(name: tuple[str, ...]) -> Node:
    return {"funcname": [{"String": {"sval": word}} for word in name], "funcformat": "COERCE_EXPLICIT_CALL"}


class _Normalizer:
    """Normalizes references to the current row to one spelling: `a` and `pg_row.*`, or `new.a` and `new.*`."""

    def __init__(
        self, context: ExpressionContext, recorded: Bindings, labels: Mapping[tuple[str, ...], tuple[str, ...]]
    ) -> None:
        self._of_trigger = context.of_trigger
        self._columns = [] if context.table is None else [column.name for column in fields_of(context.table)]
        self._functions = {name.written for name in recorded.names if name.sort is Sort.FUNCTION}
        self._labels = labels

    def of(self, node: Any) -> Any:
        """Normalize a tree. It must have been bound, so that all its references are valid."""
        return _mapped(node, self._changed)

    def _row(self, node: Node) -> str:
        """The stored row name if a node is a whole-row reference, otherwise ""."""
        words = _words(node.get("ColumnRef", {}).get("fields", []))
        if not words or (words[-1] and (len(words) > 1 or self._is_column(words[0]))):
            return ""
        return (words[-1] or words[-2]) if self._of_trigger else STORED_ROW

    def _is_column(self, name: str) -> bool:
        return name in self._columns or name in SYSTEM_COLUMNS

    def _select_field(self, row: str, name: str) -> Node:
        if not self._is_column(name):
            return {"FuncCall": {**_call((name,)), "args": [all_of(row)]}}
        return reference(row, name) if self._of_trigger else reference(name)

    def _changed(self, node: Node) -> Node | None:
        if row := self._row(node):
            return all_of(row)
        match node:
            case {"ColumnRef": {"fields": fields}}:
                words = _words(fields)
                return self._select_field(words[-2] if self._of_trigger else STORED_ROW, words[-1])
            case {"A_Indirection": {"arg": arg, "indirection": [{"String": {"sval": name}}, *rest]}} if self._row(arg):
                value = self._select_field(self._row(arg), name)
                return {"A_Indirection": {"arg": value, "indirection": self.of(rest)}} if rest else value
            case {"ResTarget": {"val": {"ColumnRef": {"fields": fields}}} as target} if "name" not in target:
                value = self.of(target["val"])  # XML takes an element's name from the reference
                name = next(filter(None, reversed(_words(fields))))
                is_named = _words(value.get("ColumnRef", {}).get("fields", []))[-1:] == [name]
                return {"ResTarget": {"val": value} if is_named else {"name": name, "val": value}}
            case {"FuncCall": call}:
                return self._called(call)
            case {"RowExpr": {"args": args} as inner}:
                return {
                    "RowExpr": {
                        **self.of({**inner, "args": []}),
                        "args": [one for arg in args for one in self._fields(arg)],
                    }
                }
        return None

    def _called(self, call: Node) -> Node | None:
        name, args = tuple(_words(call["funcname"])), call.get("args", [])
        if name in self._labels:
            return {"FuncCall": {**self.of(call), **_call(self._labels[name])}}
        is_column = len(args) == 1 and name not in self._functions and len(name) == 1 and self._is_column(name[0])
        return self._select_field(row, name[0]) if is_column and (row := self._row(args[0])) else None

    def _fields(self, item: Node) -> list[Node]:
        """Normalize an item of a ROW. A star expands to the current columns.

        A whole-row reference is wrapped in COALESCE, because its normal spelling `row.*` would also expand there.
        """
        selection = item.get("A_Indirection", {})
        is_star = selection.get("indirection") == [{"A_Star": {}}]
        row = self._row(selection["arg"] if is_star else item)
        if not row:
            return [self.of(item)]
        if is_star or "A_Star" in item["ColumnRef"]["fields"][-1]:
            return [self._select_field(row, name) for name in self._columns]
        return [{"CoalesceExpr": {"args": [all_of(row)]}}]


def next_value_of(sequence: Sequence) -> str:
    """The default of a serial column whose sequence is not yet in the catalog."""
    label = sequence.name if sequence.name.isidentifier() else "sequence"
    names = (
        Binding(Sort.FUNCTION, ("nextval",), (oids.UNKNOWN,), oid=NEXTVAL),
        Binding(Sort.CONSTANT, (label,), (oids.REGCLASS,), oid=sequence.id),
    )
    return packed(StoredExpression(f"nextval('{label}')", Bindings(names, ())))


def renamed(text: str, names: Mapping[str, str]) -> str:
    """Update an expression with bindings after columns of its table were renamed."""
    stored = unpacked(text)
    assert stored is not None, "the former spelling has its own writer"
    if names and stored.bindings.rows and "" in _column_names(text):  # it may select fields of a whole row
        former = dict(stored.former_names)
        now = {name: known for name, known in former.items() if name not in names}
        now |= {new: former.get(old, old) for old, new in names.items()}
        stored = replace(stored, former_names=tuple(sorted(now.items())))
    elif names.keys().isdisjoint(_column_names(text)):
        return text

    def change(node: Node) -> Node | None:
        match node:
            case {"ColumnRef": {"fields": fields}} if _words(fields)[-1] in names:
                *row, name = _words(fields)
                return reference(*row, names[name])
            case {"ResTarget": {"val": {"ColumnRef": {"fields": fields}}} as target} if "name" not in target:
                return {"ResTarget": {"name": _words(fields)[-1], "val": _mapped(target["val"], change)}}  # in XML
        return None

    return packed(replace(stored, text=deparse_expression(_mapped(parse_expression(stored.text), change))))


def with_row_expanded(node: Node, table: Table) -> Node:
    """Replace each `table.*` in a tree by a ROW of the table's current columns."""
    row = {
        "RowExpr": {
            "args": [reference(column.name) for column in fields_of(table)],
            "row_format": "COERCE_EXPLICIT_CALL",
        }
    }
    expanded: Node = _mapped(
        node, lambda part: row if _words(part.get("ColumnRef", {}).get("fields", []))[1:] == [""] else None
    )
    return expanded


# ---- binding -------------------------------------------------------------------------------------


def bind_at(context: ExpressionContext, expression: str | Node, env: BindEnvironment) -> tree.Expression:
    """Bind an expression in its context, with an assignment cast to the context's type."""
    if context.table is None and context.type:
        return bind_default(expression, Column(0, "", context.type), env)
    table = context.table or value_table(oids.BOOL, -1)
    node = stored_expression(expression) if isinstance(expression, str) else expression
    if context.of_trigger:
        return bind_condition(env, table, node, table)[0]
    expression = assigned(node, context.type) if context.type else expression
    return bind_table_expression(expression, replace(table, inheritance=None), env, as_text=env.keep_conversions)


def are_alike(env: BindEnvironment, context: ExpressionContext, one: str | None, other: str | None) -> bool:
    """Whether two stored expressions are equivalent in a context, regardless of how they were written."""
    if one == other or one is None or other is None:
        return one == other
    try:
        return same(bind_at(context, one, env), bind_at(context, other, env))
    except QueryError as error:
        if not is_unbound(error):
            raise
        return False


def bind_to_evaluate(table: Table, text: str, postgresql_version: int) -> tree.Expression:
    """Bind an expression over a stored row without a catalog. It must use no user-defined functions or types."""
    catalog: Any = None
    return bind_table_expression(text, table, BindEnvironment(catalog, (), postgresql_version=postgresql_version))


def is_volatile(expression: tree.Expression) -> bool:
    """Whether the expression calls a volatile function."""
    return any(isinstance(part, tree.Call) and part.volatile == "v" for part in walk.nodes(expression))


# ---- columns -------------------------------------------------------------------------------------


def columns_of(expression: tree.Expression) -> set[int]:
    """The ids of the columns that a bound expression uses."""
    return {int(part.column) for part in walk.nodes(expression) if isinstance(part, tree.ColumnRef)}


@lru_cache(maxsize=4096)
def _column_names(text: str) -> frozenset[str]:
    found: set[str] = set()

    def note(node: Node) -> None:
        found.update(_words(node.get("ColumnRef", {}).get("fields", []))[-1:])

    _mapped(stored_expression(text), note)
    return frozenset(found)


def has_columns(text: str) -> bool:
    """Whether a stored expression refers to a column or a whole row."""
    return bool(_column_names(text))


def refers_to(text: str, column: Column) -> bool:
    """Whether a stored expression names a column.

    A whole-row reference does not count, because it stays valid when any column is dropped.
    """
    return column.name in _column_names(text)


def columns_in(table: Table | View, text: str) -> frozenset[int]:
    """The ids of the columns that a stored expression names. This works even if it no longer binds."""
    return frozenset(column.id for column in fields_of(table) if refers_to(text, column))


def as_declared(table: Table, part: IndexColumn) -> IndexColumn:
    """Return an index column as users see it, for the catalogs and for messages.

    A column under another type's operator class is stored as an expression that only names the column. Its keys do not
    compare as the column's values do, and so nothing may rely on it as it would on a plain column.
    """
    text = part.expression
    if text is None or has_whole_row(text) or "ColumnRef" not in parse_expression(sql_of(text)):
        return part
    columns = columns_in(table, text)
    return replace(part, column_id=min(columns), expression=None) if len(columns) == 1 else part


def columns_read(table: Table, text: str) -> frozenset[int]:
    """As `columns_in`, but a whole-row reference counts as all columns."""
    return frozenset(column.id for column in fields_of(table)) if has_whole_row(text) else columns_in(table, text)
