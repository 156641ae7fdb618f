"""Binds and validates the expressions in table and domain definitions, and produces their stored text.

This covers defaults, CHECK constraints, generated columns, index keys and similar expressions. Each is bound against
its table and checked against the restrictions of its clause. For example, an index expression must be immutable.

There are two stored forms. The current form includes bindings, which record the objects that its names refer to. Until
all nodes can read that form (`stores_bindings`), the bare SQL text of release 0.6.0 is stored (`former_text`).

Source: PostgreSQL 15, src/backend/catalog/heap.c (cookDefault, cookConstraint), src/backend/parser/parse_expr.c.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.bind import BindEnvironment, bind_default, bind_table_expression, tree, walk
from shardforge.sql.bind.definitions import is_unbound, stored_expression
from shardforge.sql.bind.dispatch import bind_in, location_of
from shardforge.sql.bind.expressions.casts import ASSIGNMENT, coerce_boolean, coerce_to_target
from shardforge.sql.bind.expressions.collation import ordered, ordered_around
from shardforge.sql.bind.expressions.domains import in_domains, over_value
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.bind.sqljson.mutability import check_indexable, is_mutable
from shardforge.sql.bind.tables import open_row
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Column, Table
from shardforge.sql.catalog.expressions.contexts import ExpressionContext
from shardforge.sql.catalog.expressions.form import has_bindings, has_whole_row
from shardforge.sql.catalog.extensions import EVERY
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.parse import parse_expression
from shardforge.sql.parse.statements import parse_type_name
from shardforge.sql.routines.validation import inlined
from shardforge.sql.stored import expressions as stored
from shardforge.sql.stored.expressions import columns_of
from shardforge.sql.stored.former.conversion import converted
from shardforge.sql.stored.former.writer import former_text, value_function, with_typed_fields, without_implicit
from shardforge.sql.stored.printer import Style, expression_text
from shardforge.sql.stored.shown import Reader
from shardforge.sql.stored.triggers import bind_condition
from shardforge.sql.types.oids import INTERVAL
from shardforge.sql.types.registry import format_type, type_by_oid
from shardforge.versions import ClusterVersion

BOOL, TEXT = 16, 25
type Change = Callable[[Any], tree.Expression | None]


def environment(ddl: Ddl, *, keep_conversions: bool = False) -> BindEnvironment:
    """Build a binder environment for the statement's session."""
    return BindEnvironment(
        catalog=ddl.catalog,
        search_path=ddl.search_path,
        settings=ddl.ctx.settings,
        parameter_types=[],
        text=ddl.text,
        keep_conversions=keep_conversions,
    )


def require_schemas(ddl: Ddl, used: BindEnvironment) -> None:
    """Require USAGE on the schemas that a new definition names (42501). Other privileges are checked at run time."""
    if ddl.ctx.access is not None:
        ddl.ctx.access.check(tuple(need for need in used.needs.listed() if need.kind == "n"))


def stores_bindings(ddl: Ddl) -> bool:
    """Whether all nodes of the cluster can read an expression with bindings."""
    return ddl.store.coordinator.cluster_version >= ClusterVersion.V0_7


def column_names(table: Table) -> dict[int, str]:
    """Map column ids to names."""
    return {column.id: column.name for column in table.columns}


def are_alike(ddl: Ddl, table: Table, one: str | None, other: str | None) -> bool:
    """Whether two stored expressions over a table are equivalent."""
    return stored.are_alike(environment(ddl), ExpressionContext(table), one, other)


def bind(ddl: Ddl, table: Table, text: str) -> tree.Expression:
    """Bind a stored expression against the table's columns."""
    return bind_table_expression(text, table, environment(ddl))


def in_newest_form(ddl: Ddl, context: ExpressionContext, text: str, catalog: CatalogSnapshot | None = None) -> str:
    """Add bindings to a stored expression if the cluster version allows it and the expression still binds."""
    if has_bindings(text) or not stores_bindings(ddl):
        return text
    try:
        return converted(BindEnvironment(catalog or ddl.catalog, ddl.search_path, ddl.ctx.settings), context, text)
    except QueryError as error:
        if not is_unbound(error):
            raise
        return text


def rewritten(
    ddl: Ddl,
    old: Table,
    new: Table,
    text: str,
    change: Change | None = None,
    *,
    of_trigger: bool = False,
    type_oid: int = 0,
) -> str:
    """Rewrite a stored expression over the columns of `old` to use the column names of `new`.

    `change` is a `walk.rewrite` callback that updates row values after their type's fields have changed. An expression
    with bindings adapts to new fields automatically. In that case the callback's result is discarded, and it runs only
    so that it can reject dropping a field that the expression uses.
    """
    env, context = environment(ddl, keep_conversions=True), ExpressionContext(old, type_oid, of_trigger)
    if change is None and ddl.changes:  # the table's parent may already have the new names
        env.catalog = ddl.before
    text = in_newest_form(ddl, context, text, env.catalog)
    if has_bindings(text):
        if change is not None:
            walk.rewrite(stored.bind_at(context, text, env), change)
        names = column_names(new)
        return stored.renamed(text, {one.name: names[one.id] for one in old.columns if names[one.id] != one.name})
    if of_trigger:
        bound, shown = bind_condition(env, old, stored_expression(text), new)
        return former_text(bound if change is None else walk.rewrite(bound, change), shown, whole_rows=bool(shown))
    bound = bind_table_expression(text, old, env, as_text=True)
    return former_text(bound if change is None else walk.rewrite(bound, change), column_names(new), whole_rows=True)


def retyped(ddl: Ddl, old: Table, new: Table, text: str) -> Node | str:
    """Return the expression to rebind after column types change.

    If the expression uses a changed column, it is printed with all casts spelled out and parsed again, as in
    PostgreSQL. Otherwise `text` is returned.
    """
    types = {column.id: (column.type_oid, column.domain) for column in new.columns}
    if all(types[one.id] == (one.type_oid, one.domain) for one in old.columns if stored.refers_to(text, one)):
        return text
    text = in_newest_form(ddl, ExpressionContext(old), text)
    return _reparsed(ddl, old, text) if has_bindings(text) else text


def _reparsed(ddl: Ddl, table: Table, text: str) -> Node:
    reader = Reader(ddl.catalog, ddl.search_path, ddl.ctx.settings)
    return parse_expression(expression_text(reader, text, ExpressionContext(table), Style(exact=True)))


class _Bound:
    """A bound expression over a table's columns, built from a parse node or from stored text."""

    def __init__(self, ddl: Ddl, table: Table, node: Node | str, clause: str, type_oid: int = 0) -> None:
        self._ddl, self._table = ddl, table
        self._source = node if isinstance(node, str) else stored.NewExpression(node, ExpressionContext(table, type_oid))
        given = self._source if isinstance(self._source, str) else self._source.node
        self.expression = bind_table_expression(
            given, table, environment(ddl, keep_conversions=True), clause, as_text=True
        )

    def text(self, *, whole_rows: bool = False) -> str:
        """Return the stored form.

        `whole_rows` affects only the form of release 0.6.0. If it is set, a whole-row reference follows later changes
        to the table's columns.
        """
        source = self._source
        if isinstance(source, str) and has_bindings(source):
            return source
        if not isinstance(source, str) and stores_bindings(self._ddl):
            return source.stored(self._ddl.catalog, self.expression)
        return former_text(self.expression, column_names(self._table), whole_rows=whole_rows)


def check(ddl: Ddl, table: Table, node: Node | str) -> tuple[str, frozenset[int]]:
    """Return a CHECK's stored text and the ids of the columns that determine its default name.

    Raises: 42804 if the expression is not boolean.
    """
    bound = _Bound(ddl, table, node, "check")
    _require_boolean(ddl, bound.expression, node, "CHECK")
    if not table.id and not stores_bindings(ddl):  # a domain constraint
        return former_text(over_value(bound.expression), {}), frozenset()
    text = bound.text(whole_rows=True)
    return text, frozenset(() if has_whole_row(text) else columns_of(bound.expression))


def predicate(ddl: Ddl, table: Table, node: Node | str) -> str:
    """Validate a partial index's WHERE clause and return its stored text."""
    bound = _Bound(ddl, table, node, "index_predicate")
    expression = bound.expression
    refuse_virtual(table, columns_of(expression), "indexes")
    _require_boolean(ddl, expression, node, "WHERE")
    _require_immutable(_planned(ddl, expression), "functions in index predicate must be marked IMMUTABLE")
    check_indexable(expression)
    return bound.text()


def partition_key(ddl: Ddl, table: Table, text: str) -> str:
    """Convert an index expression to a partition key.

    A whole-row reference is expanded to a ROW of the current columns, because later column changes must not move rows
    between partitions. The fields of that ROW lose their names, which a user-defined or extension function could
    notice, so passing the whole row to such a function raises 0A000.
    """
    if not has_whole_row(text):
        return text
    expression = _Bound(ddl, table, text, "index").expression
    for call in walk.nodes(expression):
        is_foreign = isinstance(call, tree.Call) and (call.proc >= FIRST_USER_OID or call.proc in pgdata.EXTENSION_OIDS)
        if is_foreign and any(isinstance(part, tree.RowExpr) and part.whole for part in walk.nodes(call)):
            message = "passing the whole row to a function in a partition key is not supported"
            raise QueryError(message, "0A000", hint="Name the columns themselves.")
    return _Bound(ddl, table, stored.with_row_expanded(_reparsed(ddl, table, text), table), "index").text()


def publication_filter(ddl: Ddl, table: Table, node: Node) -> tuple[str, tree.Expression]:
    """Bind a publication's WHERE clause and return its stored text and the bound expression."""
    bound = _Bound(ddl, table, node, "where")
    _require_boolean(ddl, bound.expression, node, "PUBLICATION WHERE")
    return bound.text(), bound.expression


def index_key(ddl: Ddl, table: Table, node: Node | str, clause: str = "index") -> tuple[int, str | None, int]:
    """Return (column id, text, type) for an index or partition key expression. A bare column has no text."""
    bound = _Bound(ddl, table, node, clause)
    expression = bound.expression
    refuse_virtual(table, columns_of(expression), "indexes")
    if isinstance(expression, tree.ColumnRef):
        return expression.column, None, expression.type
    what = clause.replace("_", " ")
    _require_immutable(_planned(ddl, expression), f"functions in {what} expression must be marked IMMUTABLE")
    check_indexable(expression)
    return 0, bound.text(), expression.type


def counted(ddl: Ddl, table: Table, node: Node | str) -> tuple[str, tree.Expression]:
    """Bind an expression of extended statistics and return its stored text and the bound expression."""
    bound = _Bound(ddl, table, node, "statistics")
    return bound.text(), bound.expression


def refuse_virtual(table: Table, used: set[int], what: str) -> None:
    """Raise 0A000 if a column in `used` is virtual. `what` names the feature that needs stored values."""
    if any(column.virtual and column.id in used for column in table.columns):
        raise QueryError(f"{what} on virtual generated columns are not supported", "0A000")


def check_virtual_type(column: Column) -> None:
    """Raises: 0A000 for a type that a virtual column cannot have."""
    if column.domain or column.type_oid >= FIRST_USER_OID:
        kind = "domain" if column.domain else "user-defined"
        raise QueryError(f'virtual generated column "{column.name}" cannot have a {kind} type', "0A000")


def _check_built_in(table: Table, expression: tree.Expression) -> None:
    """Reject user-defined functions and types: readers compute a virtual column, and must not run the owner's code."""
    if any(getattr(part, "proc", 0) >= FIRST_USER_OID for part in walk.nodes(expression)):
        raise QueryError("generation expression uses user-defined function", "0A000")
    used = columns_of(expression)
    if any(column.domain for column in table.columns if column.id in used) or any(
        isinstance(part, tree.DomainCast) or getattr(part, "type", 0) >= FIRST_USER_OID
        for part in walk.nodes(expression)
    ):
        raise QueryError("generation expression uses user-defined type", "0A000")


def _nested_generation(column: Column) -> QueryError:
    return QueryError(
        f'cannot use generated column "{column.name}" in column generation expression',
        "42P17",
        detail="A generated column cannot reference another generated column.",
    )


def generated(ddl: Ddl, table: Table, column: Column, node: Node) -> str:
    """Validate a generation expression, including that it is assignable to its column, and return its text."""
    if column.virtual:
        check_virtual_type(column)
    if generated_from(ddl, table, column):
        raise _nested_generation(column)
    if stored.is_untyped(node):  # an untyped literal takes the column's type
        return _value(ddl, table, column, node)
    bound = _Bound(ddl, table, node, "generated", column.type_oid if stores_bindings(ddl) else 0)
    expression = bound.expression
    for used in columns_of(expression):
        other = next(c for c in table.columns if c.id == used)
        if other.id == column.id or other.generated is not None:
            raise _nested_generation(other)
    _require_immutable(expression, "generation expression is not immutable")
    if column.virtual:
        _check_built_in(table, expression)
    if assigned(ddl, table, column, node) is None:
        expected, given = type_by_oid(column.type_oid).display, type_by_oid(expression.type).display
        raise QueryError(
            f'column "{column.name}" is of type {expected} but default expression is of type {given}',
            "42804",
            hint="You will need to rewrite or cast the expression.",
        )
    if stores_bindings(ddl):
        return bound.text()
    return former_text(
        without_implicit(with_typed_fields(environment(ddl, keep_conversions=True), expression, column), node),
        column_names(table),
    )


def default(ddl: Ddl, table: Table, column: Column, node: Node) -> str | None:
    """Return a DEFAULT's stored text, or None for DEFAULT NULL. Raises: 0A000 for column references; 42804."""
    if "StoredExpr" in node:  # a partition or child table inherits its parent's default
        return str(node["StoredExpr"]["text"])
    if stored.constant_of(node).get("isnull"):
        if not column.domain:  # on a domain, DEFAULT NULL overrides the domain's default
            return None
        if not stores_bindings(ddl):
            return "NULL"
    return _value(ddl, table, column, node)


def _value(ddl: Ddl, table: Table, column: Column, node: Node) -> str:
    if column.type_oid == INTERVAL and column.typmod >= 0 and "sval" in node.get("A_Const", {}):
        # The column's interval fields determine the literal's meaning: '1' is one hour in an `interval hour`.
        node = {"TypeCast": {"arg": node, "typeName": parse_type_name(format_type(INTERVAL, column.typmod))}}
    new = stored.NewExpression(node, ExpressionContext(None, column.type_oid))
    bare = replace(column, not_null=False, typmod=-1)  # a length limit is enforced when a row is stored
    coerced = bind_default(new.node, bare, environment(ddl, keep_conversions=True))
    if columns_of(coerced):
        raise QueryError("cannot use column reference in DEFAULT expression", "0A000")
    if stores_bindings(ddl):
        return new.stored(ddl.catalog, coerced)
    if stored.is_untyped(node):
        return former_text(coerced, {})
    if "SQLValueFunction" in node:
        return value_function(node["SQLValueFunction"])
    expression = with_typed_fields(
        environment(ddl, keep_conversions=True), _Bound(ddl, table, node, "default").expression, column
    )
    return former_text(without_implicit(expression, node), {})


def changed_default(ddl: Ddl, column: Column, change: Change) -> str:
    """Rewrite a column's default after the fields of a row type have changed. See `rewritten`."""
    assert column.default is not None, "the caller has checked"
    text = in_newest_form(ddl, ExpressionContext(None, column.type_oid), column.default)
    bound = walk.rewrite(
        bind_default(text, replace(column, typmod=-1), environment(ddl, keep_conversions=True)), change
    )
    return text if has_bindings(text) else former_text(bound, {})


def _require_boolean(ddl: Ddl, expression: tree.Expression, node: Node | str, clause: str) -> None:
    if expression.type != BOOL:
        type_name = type_by_oid(expression.type).display
        at = 0 if isinstance(node, str) else Shared(environment(ddl)).position(location_of(node))
        raise QueryError(f"argument of {clause} must be type boolean, not type {type_name}", "42804", position=at)


def assigned(ddl: Ddl, table: Table, column: Column, node: Node) -> tree.Expression | None:
    """Bind an expression over the table and cast it to the column's type. None if there is no assignment cast."""
    shared = Shared(environment(ddl))
    scope = Scope(shared)
    ids = {c.id: tree.ColumnId(c.id) for c in table.columns}
    scope.namespace.append(open_row(scope, table, table.name, ids))
    bound = bind_in(scope, node, "check")
    made = coerce_to_target(scope, bound, column.type_oid, column.typmod, ASSIGNMENT)
    return None if made is None else ordered(made, shared)


def policy(ddl: Ddl, table: Table, node: Node) -> None:
    """Validate the condition of a row security policy."""
    shared = Shared(environment(ddl).for_definition())  # other policies do not apply here
    scope = Scope(shared)
    scope.namespace.append(open_row(scope, table, table.name, {c.id: tree.ColumnId(c.id) for c in table.columns}))
    coerce_boolean(scope, bind_in(scope, node, "policy"), "POLICY", location_of(node))


def of_domain(ddl: Ddl, value: tree.Expression, domain: int) -> tree.Expression:
    """Coerce a value of the base type to `domain`, if a domain is given."""
    shared = Shared(environment(ddl))
    return ordered_around(value, shared, lambda inner: in_domains(shared, inner, domain))


def _planned(ddl: Ddl, expression: tree.Expression, inlining: frozenset[int] = frozenset()) -> tree.Expression:
    """Inline simple SQL functions for a volatility check, because PostgreSQL judges them by their bodies.

    `inlining` holds the functions that are already being inlined, to stop recursion.
    """

    def opened(part: Any) -> tree.Expression | None:
        known = ddl.catalog.routines.get(part.proc) if isinstance(part, tree.Call) and part.volatile != "i" else None
        body = None if known is None or part.proc in inlining else inlined(known.routine, environment(ddl))
        if body is None:
            return None
        parts = (_planned(ddl, body, inlining | {part.proc}), *(_planned(ddl, arg, inlining) for arg in part.args))
        return tree.Call(part.proc, parts, part.type, volatile="i")

    planned: tree.Expression = walk.rewrite(expression, opened)
    return planned


def _require_immutable(expression: tree.Expression, message: str) -> None:
    if not is_immutable(expression):
        raise QueryError(message, "42P17")


def is_immutable(expression: tree.Expression) -> bool:
    """Whether an expression depends only on its columns and parameters."""
    return not any(
        is_mutable(part)
        or (isinstance(part, tree.Call) and part.volatile != "i" and not _is_immutable_concat(part))
        or (isinstance(part, tree.IoCast) and not _text_is_immutable(part.arg.type, part.type))
        for part in walk.nodes(expression)
    )


_ANY_TEXT_CONCATENATION: Final = {2003: 1, 2004: 0}
"""Maps the oids of textanycat and anytextcat to the position of their non-text argument.

PostgreSQL inlines these functions, so their volatility is that of this argument's output function.
"""


def _is_immutable_concat(call: tree.Call) -> bool:
    position = _ANY_TEXT_CONCATENATION.get(call.proc)
    return position is not None and _text_is_immutable(call.args[position].type, TEXT)


def _text_is_immutable(source: int, target: int) -> bool:
    """Whether an I/O cast is immutable, that is, both the output and the input function are."""
    rows = {row.oid: row for row in (*pgdata.types(), *pgdata.extension_types())}
    names = (
        rows[source].typoutput if source in rows else "",
        rows[target].typinput if target in rows else "",
    )
    return all((found := pgdata.procs_named(name, EVERY)) and found[0].provolatile == "i" for name in names)


def generated_from(ddl: Ddl, table: Table, column: Column) -> list[Column]:
    """The generated columns of the table that depend on `column`."""
    return [
        other
        for other in table.columns
        if other.generated is not None
        and not other.dropped
        and column.id in columns_of(bind(ddl, table, other.generated))
    ]
