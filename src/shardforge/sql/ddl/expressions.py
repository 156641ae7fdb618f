"""Expressions in definitions: bound against their table, checked for what such a place allows, and stored.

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
from shardforge.sql.catalog.expressions.form import has_bindings, has_whole_row
from shardforge.sql.catalog.expressions.places import Place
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
    """A binder's environment for the statement's session."""
    return BindEnvironment(
        catalog=ddl.catalog,
        search_path=ddl.search_path,
        settings=ddl.ctx.settings,
        parameter_types=[],
        text=ddl.text,
        keep_conversions=keep_conversions,
    )


def require_schemas(ddl: Ddl, used: BindEnvironment) -> None:
    """Raises: 42501 without USAGE on the schemas that a new definition names. Other rights count when it runs."""
    if ddl.ctx.access is not None:
        ddl.ctx.access.check(tuple(need for need in used.needs.listed() if need.kind == "n"))


def stores_bindings(ddl: Ddl) -> bool:
    """Whether all nodes of the cluster can read an expression with bindings."""
    return ddl.store.coordinator.cluster_version >= ClusterVersion.V0_7


def column_names(table: Table) -> dict[int, str]:
    """Column id to name."""
    return {column.id: column.name for column in table.columns}


def are_alike(ddl: Ddl, table: Table, one: str | None, other: str | None) -> bool:
    """Whether two stored expressions over a table mean the same."""
    return stored.are_alike(environment(ddl), Place(table), one, other)


def bind(ddl: Ddl, table: Table, text: str) -> tree.Expression:
    """A stored expression over the table's columns."""
    return bind_table_expression(text, table, environment(ddl))


def in_newest_form(ddl: Ddl, place: Place, text: str, catalog: CatalogSnapshot | None = None) -> str:
    """A stored expression with bindings, if the cluster's version allows that and it can be converted."""
    if has_bindings(text) or not stores_bindings(ddl):
        return text
    try:
        return converted(BindEnvironment(catalog or ddl.catalog, ddl.search_path, ddl.ctx.settings), place, text)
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
    """A stored expression over `old`'s columns as one over `new`'s names.

    `change` gives rows their new fields, as for `walk.rewrite`. Bindings follow these by themselves, so there it only
    raises for a field that goes.
    """
    seen, place = environment(ddl, keep_conversions=True), Place(old, type_oid, of_trigger)
    if change is None and ddl.changes:  # the table's parent may have the new names already
        seen.catalog = ddl.before
    text = in_newest_form(ddl, place, text, seen.catalog)
    if has_bindings(text):
        if change is not None:
            walk.rewrite(stored.bind_at(place, text, seen), change)
        names = column_names(new)
        return stored.renamed(text, {one.name: names[one.id] for one in old.columns if names[one.id] != one.name})
    if of_trigger:
        bound, shown = bind_condition(seen, old, stored_expression(text), new)
        return former_text(bound if change is None else walk.rewrite(bound, change), shown, whole_rows=bool(shown))
    bound = bind_table_expression(text, old, seen, as_text=True)
    return former_text(bound if change is None else walk.rewrite(bound, change), column_names(new), whole_rows=True)


def retyped(ddl: Ddl, old: Table, new: Table, text: str) -> Node | str:
    """What to bind once columns have other types. As in PostgreSQL, that is the printed text, with all its casts."""
    types = {column.id: (column.type_oid, column.domain) for column in new.columns}
    if all(types[one.id] == (one.type_oid, one.domain) for one in old.columns if stored.refers_to(text, one)):
        return text
    text = in_newest_form(ddl, Place(old), text)
    return _printed(ddl, old, text) if has_bindings(text) else text


def _printed(ddl: Ddl, table: Table, text: str) -> Node:
    reader = Reader(ddl.catalog, ddl.search_path, ddl.ctx.settings)
    return parse_expression(expression_text(reader, text, Place(table), Style(exact=True)))


class _Bound:
    """An expression over a table's columns, from a statement or from a descriptor."""

    def __init__(self, ddl: Ddl, table: Table, node: Node | str, clause: str, type_oid: int = 0) -> None:
        self._ddl, self._table = ddl, table
        self._source = node if isinstance(node, str) else stored.NewExpression(node, Place(table, type_oid))
        given = self._source if isinstance(self._source, str) else self._source.node
        self.expression = bind_table_expression(
            given, table, environment(ddl, keep_conversions=True), clause, as_text=True
        )

    def text(self, *, whole_rows: bool = False) -> str:
        """The stored form. `whole_rows`: whether nodes of release 0.6.0 let a whole row follow the columns there."""
        source = self._source
        if isinstance(source, str) and has_bindings(source):
            return source
        if not isinstance(source, str) and stores_bindings(self._ddl):
            return source.stored(self._ddl.catalog, self.expression)
        return former_text(self.expression, column_names(self._table), whole_rows=whole_rows)


def check(ddl: Ddl, table: Table, node: Node | str) -> tuple[str, frozenset[int]]:
    """(text, ids of the columns that it may be named after) of a CHECK. Raises: 42804 when it is not boolean."""
    bound = _Bound(ddl, table, node, "check")
    _require_boolean(ddl, bound.expression, node, "CHECK")
    if not table.id and not stores_bindings(ddl):  # of a domain
        return former_text(over_value(bound.expression), {}), frozenset()
    text = bound.text(whole_rows=True)
    return text, frozenset(() if has_whole_row(text) else columns_of(bound.expression))


def predicate(ddl: Ddl, table: Table, node: Node | str) -> str:
    """The text of a partial index's WHERE."""
    bound = _Bound(ddl, table, node, "index_predicate")
    expression = bound.expression
    refuse_virtual(table, columns_of(expression), "indexes")
    _require_boolean(ddl, expression, node, "WHERE")
    _require_immutable(_planned(ddl, expression), "functions in index predicate must be marked IMMUTABLE")
    check_indexable(expression)
    return bound.text()


def partition_key(ddl: Ddl, table: Table, text: str) -> str:
    """An index's expression as a partition key, whose whole row keeps today's columns because no row can move.

    Raises: 0A000 if a function could see that the fields have lost their names.
    """
    if not has_whole_row(text):
        return text
    expression = _Bound(ddl, table, text, "index").expression
    for call in walk.nodes(expression):
        is_foreign = isinstance(call, tree.Call) and (call.proc >= FIRST_USER_OID or call.proc in pgdata.EXTENSION_OIDS)
        if is_foreign and any(isinstance(part, tree.RowExpr) and part.whole for part in walk.nodes(call)):
            message = "passing the whole row to a function in a partition key is not supported"
            raise QueryError(message, "0A000", hint="Name the columns themselves.")
    return _Bound(ddl, table, stored.with_row_expanded(_printed(ddl, table, text), table), "index").text()


def publication_filter(ddl: Ddl, table: Table, node: Node) -> tuple[str, tree.Expression]:
    """The text of a publication's WHERE, and the expression."""
    bound = _Bound(ddl, table, node, "where")
    _require_boolean(ddl, bound.expression, node, "PUBLICATION WHERE")
    return bound.text(), bound.expression


def index_key(ddl: Ddl, table: Table, node: Node | str) -> tuple[int, str | None, int]:
    """(column, text, type) of an index expression: one that is just a column counts as that, and has no text."""
    bound = _Bound(ddl, table, node, "index")
    expression = bound.expression
    refuse_virtual(table, columns_of(expression), "indexes")
    if isinstance(expression, tree.ColumnRef):
        return expression.column, None, expression.type
    _require_immutable(_planned(ddl, expression), "functions in index expression must be marked IMMUTABLE")
    check_indexable(expression)
    return 0, bound.text(), expression.type


def counted(ddl: Ddl, table: Table, node: Node | str) -> tuple[str, tree.Expression]:
    """The text of an expression of extended statistics, and the expression."""
    bound = _Bound(ddl, table, node, "statistics")
    return bound.text(), bound.expression


def refuse_virtual(table: Table, used: set[int], what: str) -> None:
    """Raises: 0A000 if one of these columns is virtual. `what` names the things that need stored values."""
    if any(column.virtual and column.id in used for column in table.columns):
        raise QueryError(f"{what} on virtual generated columns are not supported", "0A000")


def check_virtual_type(column: Column) -> None:
    """Raises: 0A000 for a type that a virtual column cannot have."""
    if column.domain or column.type_oid >= FIRST_USER_OID:
        kind = "domain" if column.domain else "user-defined"
        raise QueryError(f'virtual generated column "{column.name}" cannot have a {kind} type', "0A000")


def _check_built_in(table: Table, expression: tree.Expression) -> None:
    """Whoever reads a virtual column computes it, and must not run the code of the table's owner by that."""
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
    """The text of a generation expression, assignable to its column."""
    if column.virtual:
        check_virtual_type(column)
    if generated_from(ddl, table, column):
        raise _nested_generation(column)
    if stored.is_untyped(node):  # it takes the column's type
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
        wanted, given = type_by_oid(column.type_oid).display, type_by_oid(expression.type).display
        raise QueryError(
            f'column "{column.name}" is of type {wanted} but default expression is of type {given}',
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
    """The text of a DEFAULT, or None for DEFAULT NULL. Raises: 0A000 for column references, 42804."""
    if "StoredExpr" in node:  # a partition or a child takes that of its table
        return str(node["StoredExpr"]["text"])
    if stored.constant_of(node).get("isnull"):
        if not column.domain:  # else it may stand against the domain's
            return None
        if not stores_bindings(ddl):
            return "NULL"
    return _value(ddl, table, column, node)


def _value(ddl: Ddl, table: Table, column: Column, node: Node) -> str:
    if column.type_oid == INTERVAL and column.typmod >= 0 and "sval" in node.get("A_Const", {}):
        # The column's fields decide what the literal means: '1' is an hour in an `interval hour`.
        node = {"TypeCast": {"arg": node, "typeName": parse_type_name(format_type(INTERVAL, column.typmod))}}
    new = stored.NewExpression(node, Place(None, column.type_oid))
    bare = replace(column, not_null=False, typmod=-1)  # the length is applied when a row is stored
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
    """A column's default after a change of rows' fields, as for `rewritten`."""
    assert column.default is not None, "the caller has looked"
    text = in_newest_form(ddl, Place(None, column.type_oid), column.default)
    bound = walk.rewrite(
        bind_default(text, replace(column, typmod=-1), environment(ddl, keep_conversions=True)), change
    )
    return text if has_bindings(text) else former_text(bound, {})


def _require_boolean(ddl: Ddl, expression: tree.Expression, node: Node | str, place: str) -> None:
    if expression.type != BOOL:
        shown = type_by_oid(expression.type).display
        at = 0 if isinstance(node, str) else Shared(environment(ddl)).position(location_of(node))
        raise QueryError(f"argument of {place} must be type boolean, not type {shown}", "42804", position=at)


def assigned(ddl: Ddl, table: Table, column: Column, node: Node) -> tree.Expression | None:
    """An expression over the table's columns, cast to the column's type as an assignment; None when that is no cast."""
    shared = Shared(environment(ddl))
    scope = Scope(shared)
    ids = {c.id: tree.ColumnId(c.id) for c in table.columns}
    scope.namespace.append(open_row(scope, table, table.name, ids))
    bound = bind_in(scope, node, "check")
    made = coerce_to_target(scope, bound, column.type_oid, column.typmod, ASSIGNMENT)
    return None if made is None else ordered(made, shared)


def policy(ddl: Ddl, table: Table, node: Node) -> None:
    """Raises what is wrong with the condition of a policy."""
    shared = Shared(environment(ddl).for_definition())  # other policies play no part yet
    scope = Scope(shared)
    scope.namespace.append(open_row(scope, table, table.name, {c.id: tree.ColumnId(c.id) for c in table.columns}))
    coerce_boolean(scope, bind_in(scope, node, "policy"), "POLICY", location_of(node))


def of_domain(ddl: Ddl, value: tree.Expression, domain: int) -> tree.Expression:
    """A value of the type below as one of the domain, if there is one."""
    shared = Shared(environment(ddl))
    return ordered_around(value, shared, lambda inner: in_domains(shared, inner, domain))


def _planned(ddl: Ddl, expression: tree.Expression, inside: frozenset[int] = frozenset()) -> tree.Expression:
    """The expression as far as its volatility goes: PostgreSQL judges a simple function in SQL by its body.

    `inside`: the functions whose bodies it is in.
    """

    def opened(part: Any) -> tree.Expression | None:
        known = ddl.catalog.routines.get(part.proc) if isinstance(part, tree.Call) and part.volatile != "i" else None
        body = None if known is None or part.proc in inside else inlined(known.routine, environment(ddl))
        if body is None:
            return None
        parts = (_planned(ddl, body, inside | {part.proc}), *(_planned(ddl, arg, inside) for arg in part.args))
        return tree.Call(part.proc, parts, part.type, volatile="i")

    planned: tree.Expression = walk.rewrite(expression, opened)
    return planned


def _require_immutable(expression: tree.Expression, message: str) -> None:
    if not is_immutable(expression):
        raise QueryError(message, "42P17")


def is_immutable(expression: tree.Expression) -> bool:
    """Whether an expression depends on nothing but its columns and parameters."""
    return not any(
        is_mutable(part)
        or (isinstance(part, tree.Call) and part.volatile != "i" and not _inlined(part))
        or (isinstance(part, tree.IoCast) and not _text_is_immutable(part.arg.type, part.type))
        for part in walk.nodes(expression)
    )


_ANY_TEXT_CONCATENATION: Final = {2003: 1, 2004: 0}
"""textanycat and anytextcat: PostgreSQL inlines them, so only the output function of the other side matters."""


def _inlined(call: tree.Call) -> bool:
    position = _ANY_TEXT_CONCATENATION.get(call.proc)
    return position is not None and _text_is_immutable(call.args[position].type, TEXT)


def _text_is_immutable(source: int, target: int) -> bool:
    """Whether a value's way through text depends on nothing but itself."""
    rows = {row.oid: row for row in (*pgdata.types(), *pgdata.extension_types())}
    names = (
        rows[source].typoutput if source in rows else "",
        rows[target].typinput if target in rows else "",
    )
    return all((found := pgdata.procs_named(name, EVERY)) and found[0].provolatile == "i" for name in names)


def generated_from(ddl: Ddl, table: Table, column: Column) -> list[Column]:
    """The generated columns that a column of their table goes into."""
    return [
        other
        for other in table.columns
        if other.generated is not None
        and not other.dropped
        and column.id in columns_of(bind(ddl, table, other.generated))
    ]
