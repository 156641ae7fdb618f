"""Prints stored definitions as PostgreSQL does, for pg_get_viewdef, pg_get_expr and similar functions.

The catalog stores SQL text, but returning it unchanged would not do: objects may have been renamed, and PostgreSQL
prints a normalized form with explicit casts. The stored text is therefore parsed and bound. The printer walks the parse
tree, and takes each node's meaning from the binder (`bind.meanings`): its type, implicit casts, function, and the FROM
item of each column. The printed text thus has the same meaning under the search path of the *reader*, the session that
asks for it. `state` dispatches each node to the module that registered for it.

Text in the *legacy format* of release 0.6.0 has no bindings, which record the object that each name resolved to.

Source: PostgreSQL 15, src/backend/utils/adt/ruleutils.c.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from shardforge.errors import QueryError
from shardforge.sql.bind import BindEnvironment
from shardforge.sql.bind.definitions import (
    Definition,
    definition_of,
    expression_tree,
    is_unbound,
    parsed,
    parsed_expression,
    stored_definition,
)
from shardforge.sql.bind.dispatch import bind_in
from shardforge.sql.bind.expressions.casts import resolve_unknown
from shardforge.sql.bind.known_columns import known_row
from shardforge.sql.bind.meanings import Resolutions
from shardforge.sql.bind.query.select import bind_query
from shardforge.sql.bind.scope import Node, Scope, Shared
from shardforge.sql.bind.statements import bind_change
from shardforge.sql.bind.tables import new_row, open_row
from shardforge.sql.catalog.descriptors import Routine, Table, View
from shardforge.sql.catalog.expressions.contexts import ExpressionContext
from shardforge.sql.catalog.expressions.form import STORED_ROW, has_bindings, sql_of
from shardforge.sql.catalog.expressions.former import visible_row
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.catalog.routines import inputs
from shardforge.sql.catalog.rules import EVENTS, Rule
from shardforge.sql.parse import deparse_expression
from shardforge.sql.parse.statements import parse_query
from shardforge.sql.stored.printer import comparisons
from shardforge.sql.stored.printer.cache import TEXTS_MAX, texts_for
from shardforge.sql.stored.printer.selects import outputs_of, query_text
from shardforge.sql.stored.printer.state import STEP, Printer, Style, finished
from shardforge.sql.stored.routines import has_block, standard_body
from shardforge.sql.stored.shown import Reader

__all__ = ["Style", "body_text", "expression_text", "policy_text", "rule_text", "view_rule_text", "view_text"]

_REGISTERED = (comparisons,)
"""Modules that register their printers when they are imported. The query modules import the others."""
_SIDES = ("old", "new")
_NO_CONTEXT, _PLAIN = ExpressionContext(), Style()
BoundNode = tuple[Node, BindEnvironment]
"""A statement, and the environment in which it has been bound."""


def _printing_environment(reader: Reader, search_path: Sequence[str] = ()) -> BindEnvironment:
    """The environment for binding a definition to print it. `search_path` is the definition's own, if it has one."""
    path = search_path or reader.search_path
    return BindEnvironment(reader.catalog, path, reader.settings).for_definition(Resolutions())


def _bound_query(reader: Reader, view: View, style: Style) -> tuple[Printer, Node]:
    """The tree of a stored query, and its printer."""
    env, node = _printing_environment(reader, view.search_path), parsed(view.query, stored_definition(view.bindings))
    scope = Scope(Shared(env))
    scope.shared.silent = 1
    bind_query(scope, node["SelectStmt"])
    p = Printer(reader, env, style, definition_of(node["SelectStmt"]), stored=True)
    p.ranges.former_names = view.former_names
    return p, node


def view_text(reader: Reader, relation: View | Table, style: Style) -> str:
    """The query of a view or materialized view."""
    view = relation.query if isinstance(relation, Table) else relation
    assert isinstance(view, View), "only these have a query"
    try:
        p, node = _bound_query(reader, view, style)
        names = [column.name for column in relation.columns if not column.hidden]
        return finished(query_text(p, node, names=names, rows=_SIDES)) + ";"
    except QueryError as error:
        return f" {_fallback_text(reader, view.query, error)};"


def _fallback_text(reader: Reader, text: str, error: QueryError) -> str:
    """Fall back to the stored text, so that a definition that cannot be bound or printed does not abort a dump."""
    if not is_unbound(error):
        raise error
    return reader.visible(text)


def policy_text(reader: Reader, query: View, style: Style) -> str:
    """The condition of a policy, which is stored as the WHERE of a query over its table."""
    try:
        p, node = _bound_query(reader, query, style)
    except QueryError as error:
        return _fallback_text(reader, deparse_expression(parse_query(query.query)["SelectStmt"]["whereClause"]), error)
    select = node["SelectStmt"]
    # The table has an alias only if it was renamed.
    alias = select["fromClause"][0]["RangeVar"].get("alias", {}).get("aliasname", "")
    p.ranges.former_names = {*query.former_names, alias, f"{alias}()"}
    with p.ranges.query(select["fromClause"]), p.qualifying(False):
        return finished(p.hidden(select["whereClause"]).text)


def _scope_with_rows(env: BindEnvironment, table: Table, rows: Sequence[str], definition: Definition) -> Scope:
    """A scope nested in one that provides rows of a table under the given names."""
    outer = Scope(Shared(env))
    for name in rows:
        outer.namespace.append(known_row(definition, table, open_row(outer, table, name, new_row(outer.shared, table))))
        outer.namespace[-1].unqualified = False
    return Scope(outer.shared, outer)


def expression_text(reader: Reader, stored: str, place: ExpressionContext = _NO_CONTEXT, style: Style = _PLAIN) -> str:
    """An expression of a table, a domain or a parameter."""
    if not has_bindings(stored):  # not cached: its names are resolved with the reader's privileges
        return _expression_text(reader, stored, place, style)
    texts, key = texts_for(reader), (stored, 0 if place.table is None else place.table.id, style)
    cached = texts.get(key)
    if cached is None or cached[0] != place:
        cached = place, _expression_text(reader, stored, place, style)
        if len(texts) < TEXTS_MAX:
            texts[key] = cached
    return cached[1]


def _expression_text(reader: Reader, stored: str, context: ExpressionContext, style: Style) -> str:
    if has_bindings(stored):
        node, row = expression_tree(stored), STORED_ROW
    else:
        stored = stored if context.table is None else visible_row(stored, context.table)
        if not style.pretty:  # the legacy format is already the non-pretty form
            return reader.with_names(stored) if style.exact else reader.visible(stored)
        node, row = None, "" if context.table is None else context.table.name
    try:
        return _printed_expression(reader, node or _parse_legacy(reader, stored), context, row, style)
    except QueryError as error:
        return _fallback_text(reader, sql_of(stored), error)


def _parse_legacy(reader: Reader, stored: str) -> Node:
    definition = Definition()
    definition.has_all_casts = True
    return parsed_expression(reader.with_names(stored), definition)


def _printed_expression(reader: Reader, node: Node, context: ExpressionContext, row: str, style: Style) -> str:
    """`row` is the name by which the tree refers to its table."""
    env, table = _printing_environment(reader), context.table
    env.keep_conversions = True
    scope, p = Scope(Shared(env)), Printer(reader, env, style, definition_of(*node.values()), stored=True)
    scope.shared.silent, rows = 1, []
    if table is not None:
        p.in_domain = not table.id
        rows = [(side, side) for side in _SIDES] if context.of_trigger else [(row, table.name)]
        scope.namespace += [open_row(scope, table, name, new_row(scope.shared, table)) for name, _ in rows]
    resolve_unknown(scope, bind_in(scope, node, "trigger" if context.of_trigger else "check"), None)
    with p.ranges.query([], rows), p.qualifying(context.of_trigger), p.indented(STEP * context.of_trigger):
        return finished(p.hidden(node).text)


def _rule_head(reader: Reader, relation: Table | View, name: str, event: str, style: Style) -> str:
    on = reader.relation_name(relation, qualified=not style.pretty)
    return f"CREATE RULE {quote_identifier(name)} AS\n    ON {event} TO {on}"


def view_rule_text(reader: Reader, relation: View | Table, style: Style) -> str:
    """CREATE RULE for the _RETURN rule that implements a view in PostgreSQL."""
    return f"{_rule_head(reader, relation, '_RETURN', 'SELECT', style)} DO INSTEAD {view_text(reader, relation, style)}"


def rule_text(reader: Reader, relation: Table | View, rule: Rule, style: Style) -> str:
    """CREATE RULE."""
    text = _rule_head(reader, relation, rule.name, EVENTS[rule.event], style)
    if rule.condition is not None:
        text += f"\n   WHERE {_rule_part(reader, relation, rule, rule.condition, style, is_condition=True)}"
    text += " DO INSTEAD " if rule.instead else " DO "
    actions = [_rule_part(reader, relation, rule, action, style, is_condition=False) for action in rule.actions]
    if len(actions) > 1:
        return finished(text + "(" + "".join(f"{action};\n" for action in actions) + ");")
    return finished(text + (actions[0] if actions else "NOTHING") + ";")


def _rule_part(
    reader: Reader, relation: Table | View, rule: Rule, text: str, style: Style, *, is_condition: bool
) -> str:
    try:
        return _printed_rule_part(reader, relation, rule, text, style, is_condition=is_condition)
    except QueryError as error:
        return " " * (not is_condition) + _fallback_text(reader, text, error)


def _printed_rule_part(
    reader: Reader, relation: Table | View, rule: Rule, text: str, style: Style, *, is_condition: bool
) -> str:
    """The condition or an action of a rule. It is bound inside a scope that has the rows `old` and `new`."""
    env, definition = _printing_environment(reader), stored_definition(rule.bindings)
    node = parsed(f"SELECT {text}" if is_condition else text, definition)
    scope = _scope_with_rows(env, relation if isinstance(relation, Table) else relation.as_table(), _SIDES, definition)
    scope.depth = 0  # an action is a statement of its own
    ((kind, inner),) = node.items()
    p = Printer(reader, env, style, definition, stored=False)
    with p.ranges.query([], [(side, side) for side in _SIDES]):
        if is_condition:
            condition = inner["targetList"][0]["ResTarget"]["val"]
            bind_in(scope, condition, "where")
            with p.indented(STEP):
                return p.hidden(condition).text
        if kind != "NotifyStmt":
            _ = bind_query(scope, inner) if kind == "SelectStmt" else bind_change(scope, kind, inner)
        return query_text(p, node)


def body_text(reader: Reader, routine: Routine, bound: Callable[[BindEnvironment], Iterable[BoundNode]]) -> str:
    """RETURN or BEGIN ATOMIC. `bound` binds the statements of the body in an environment."""
    is_block = has_block(routine)
    texts = []
    try:
        for node, env in bound(_printing_environment(reader)):
            p = Printer(reader, env, Style(lines=is_block), definition_of(*node.values()), stored=False)
            p.routine, p.parameters, p.indent = routine.name, [parameter.name for parameter in inputs(routine)], 1
            if not is_block:
                [output] = outputs_of(p, node["SelectStmt"]["targetList"])
                return f"RETURN {output.term.text}"
            texts.append(query_text(p, node, named=False))
    except QueryError as error:
        return _fallback_text(reader, standard_body(routine), error)
    return (
        finished("BEGIN ATOMIC\n" + "".join(f"{text};\n" for text in texts) + "END")
        if texts
        else standard_body(routine)
    )
