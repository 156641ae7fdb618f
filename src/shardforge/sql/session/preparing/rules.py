"""Rewrites a statement on a relation with rules into the statements that replace it. `commands.rules` runs them.

An INSERT runs before the actions of its rules, and an UPDATE or DELETE runs after them. Each statement sees the effects
of the earlier ones. Actions run with the privileges of the relation's owner, while the statement's own expressions use
the user's privileges.

Source: PostgreSQL 15, src/backend/rewrite/rewriteHandler.c (RewriteQuery, fireRules), src/backend/tcop/pquery.c
(PortalRunMulti).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, Protocol

from shardforge.errors import QueryError, unsupported
from shardforge.sql.bind import BindEnvironment, bind_statement
from shardforge.sql.bind.definitions import parsed, parsed_expression, relation_of, relations_read, stored_definition
from shardforge.sql.bind.dml.current_names import with_current_names
from shardforge.sql.bind.dml.returning import row_aliases
from shardforge.sql.bind.dml.view_columns import Ruled, changed_relations, refusal, rules_due, updatable_base
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.bind.tree import OutputColumn, Query
from shardforge.sql.catalog.descriptors import Table, View
from shardforge.sql.catalog.privileges import Need
from shardforge.sql.catalog.rules import DELETE, INSERT, UPDATE, Rule, enabled
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse import Node
from shardforge.sql.parse.statements import parse_query
from shardforge.sql.session.plan_cache.prepared import Prepared, Step
from shardforge.sql.stored.rules import (
    ROWS,
    StatementRows,
    joined,
    names_rows,
    of_rows,
    replaced,
    select,
    subquery,
    target,
    with_names,
    with_typed_values,
    without_rules,
)

_EVENTS: Final = {"InsertStmt": INSERT, "UpdateStmt": UPDATE, "DeleteStmt": DELETE}
_WORDS: Final = {INSERT: "INSERT", UPDATE: "UPDATE", DELETE: "DELETE"}
_RIGHTS: Final = {INSERT: "a", UPDATE: "w", DELETE: "d"}


class Prepare(Protocol):
    """Prepares one rewritten statement, applying its rules too. `inside` lists the rules already being applied."""

    def __call__(self, node: Node, types: Sequence[int], inside: frozenset[tuple[int, str]]) -> Prepared: ...


def rules_for(catalog: CatalogSnapshot, node: Node, path: Sequence[str], *, replica: bool) -> Ruled | None:
    """Return the rules that apply to a statement, or None if there are none."""
    kind, inner = next(iter(node.items()))
    event = _EVENTS.get(kind)
    if event is None or "unruled" in inner["relation"]:
        return None
    found = relation_of(catalog, inner["relation"], path)
    if not isinstance(found, Table | View):
        return None
    for relation in changed_relations(catalog, found, event) if "onConflictClause" in inner else ():
        rules = enabled(relation.rules, event, replica=replica)
        if any(rule.actions for rule in rules) or any(rule.event == UPDATE for rule in relation.rules):
            message = "INSERT with ON CONFLICT clause cannot be used with table that has INSERT or UPDATE rules"
            raise QueryError(message, "0A000")
    return rules_due(catalog, found, inner["relation"], event, replica=replica)


class _Rewriting:
    """Applies the rules of one relation to one statement."""

    def __init__(self, ruled: Ruled, node: Node, environment: BindEnvironment) -> None:
        self._relation, self._event, self._rules, self._views = ruled
        for view in self._views:
            updatable_base(environment.catalog, view, _WORDS[self._event])
        self._environment = environment
        node = {
            kind: with_current_names(environment.catalog, environment.search_path, one) for kind, one in node.items()
        }
        self._rows = StatementRows(environment.catalog, ruled, node, self._width)
        self._node = node
        self.kind, self.inner = next(iter(node.items()))

    def _width(self, source: Node) -> int:
        """Return the number of columns of a SELECT."""
        types = list(self._environment.parameter_types)
        query = {"SelectStmt": self._rows.with_ctes(source)}
        bound = bind_statement(query, replace(self._environment, parameter_types=types))
        assert isinstance(bound, Query), "it is a SELECT"
        return len(bound.outputs)

    def bind_own(self) -> tuple[Need, ...]:
        """Bind the statement's own expressions to infer its parameter types, and return the privileges it needs."""
        needs, right = self._environment.needs, _RIGHTS[self._event]
        bind_statement({"SelectStmt": self._rows.asked()}, self._environment)
        self._bind_returning()
        levels = (*self._views, self._relation)
        needs.relation(levels[0].id, right)
        for view, below in zip(self._views, levels[1:], strict=True):
            with needs.in_view(view):
                needs.relation(below.id, right)
        return needs.listed()

    def _bind_returning(self) -> None:
        """Bind RETURNING in the same way. Raises: 0A000 if it refers to OLD or NEW."""
        query = self._rows.returning_query()
        if query is None:
            return
        try:
            bind_statement({"SelectStmt": query}, self._environment)
        except QueryError as error:
            unknown = error.sqlstate in ("42P01", "42703")
            if unknown and row_aliases(Scope(Shared(self._environment)), self.inner["returningClause"]):
                raise unsupported("OLD and NEW in RETURNING on a relation with rules") from None
            raise

    def _conditions(self, rule: Rule, value: Callable[[str, str], Node]) -> list[Node]:
        """Return the condition of a rule, if it has one."""
        if rule.condition is None:
            return []
        definition = stored_definition(rule.bindings)
        return [replaced(parsed_expression(rule.condition, definition), definition, self._relation, value)]

    def actions(self, rule: Rule) -> list[Node]:
        """Return the statements that a rule runs."""
        sides = ("new",) if self._event == INSERT else ("old",) if self._event == DELETE else ("old", "new")
        conditions, definition = self._conditions(rule, of_rows), stored_definition(rule.bindings)
        found = []
        for text in rule.actions:
            action = replaced(with_names(parsed(text, definition)), definition, self._relation, of_rows, sides)
            action = with_typed_values(self._environment.catalog, self._environment.search_path, action)
            once = self._rows.single if self._event == INSERT else not self._rows.has_conditions
            rows = None if once and not conditions and not names_rows(action) else self._rows.rows(rule.system_columns)
            ((kind, body),) = joined(action, rows, conditions).items()
            found.append({kind: body if kind == "NotifyStmt" else self._rows.with_ctes(body)})
        return found

    def original(self) -> Node | None:
        """Return the original statement without the rows that INSTEAD rules handle, or None if it is replaced."""
        if any(rule.replaces for rule in self._rules):
            return None
        conditional_instead = [rule for rule in self._rules if rule.instead and rule.condition is not None]
        if not conditional_instead:
            return without_rules(self._node, self._relation)
        if isinstance(self._relation, View) and not self._relation.fires_instead(self._event):
            reason = "Views with conditional DO INSTEAD rules are not automatically updatable."
            raise refusal(self._relation, _WORDS[self._event], reason)
        value = of_rows if self._event == INSERT else self._rows.value
        not_handled = [
            {"BooleanTest": {"arg": one, "booltesttype": "IS_NOT_TRUE"}}
            for rule in conditional_instead
            for one in self._conditions(rule, value)
        ]
        if self._event != INSERT:
            given = [self.inner["whereClause"]] if "whereClause" in self.inner else []
            parts = [*given, *not_handled]
            where = parts[0] if len(parts) == 1 else {"BoolExpr": {"boolop": "AND_EXPR", "args": parts}}
            limited = {**self.inner, "relation": self._rows.range_var(), "whereClause": where}
            return without_rules({self.kind: limited}, self._relation)
        names = self._rows.writable()
        values = [target(of_rows("new", column), name) for name, column in names.items()]
        system = sorted({name for rule in conditional_instead for name in rule.system_columns})
        source = select(values, [subquery(self._rows.rows(system), ROWS)], not_handled)
        cols = [{"ResTarget": {"name": name}} for name in names]
        insert = {**self.inner, "cols": cols, "selectStmt": {"SelectStmt": source}}
        return without_rules({self.kind: {**insert, "override": "OVERRIDING_SYSTEM_VALUE"}}, self._relation)

    def returning(self, action: Node, *, answers: bool) -> Node:
        """Give an action the statement's RETURNING if its rule supplies the result (`answers`), or else remove
        RETURNING.
        """
        ((kind, inner),) = action.items()
        clause = self.inner.get("returningClause")
        if "returningClause" not in inner:
            return action
        if clause is None or not answers:
            return {kind: {key: value for key, value in inner.items() if key != "returningClause"}}
        return {kind: {**inner, "returningClause": {"exprs": self._rows.returned(clause["exprs"], inner)}}}

    def answers(self) -> Rule | None:
        """Return the rule that supplies RETURNING. Raises: 0A000 if the statement has RETURNING and no rule does."""
        found = next((rule for rule in self._rules if rule.replaces and any(map(_returns, rule.actions))), None)
        if found is None and "returningClause" in self.inner:
            word = _WORDS[self._event]
            raise QueryError(
                f'cannot perform {word} RETURNING on relation "{self._relation.name}"',
                "0A000",
                hint=f"You need an unconditional ON {word} DO INSTEAD rule with a RETURNING clause.",
            )
        return found


def _returns(action: str) -> bool:
    return "returningClause" in next(iter(parse_query(action).values()))


def prepare(
    ruled: Ruled, node: Node, environment: BindEnvironment, make: Prepare, inside: frozenset[tuple[int, str]]
) -> tuple[tuple[Step, ...], tuple[Need, ...], tuple[OutputColumn, ...] | None]:
    """Prepare the statements that replace a statement. Raises: 42P17, 0A000.

    Returns these steps, the privileges that the statement needs in addition to theirs, and its result columns.
    """
    relation, event, rules, _ = ruled
    if (relation.id, event) in inside:
        raise QueryError(f'infinite recursion detected in rules for relation "{relation.name}"', "42P17")
    inside = inside | {(relation.id, event)}
    rewriting = _Rewriting(ruled, node, environment)
    needs = rewriting.bind_own()
    types = [oid or 0 for oid in environment.parameter_types]
    original = rewriting.original()
    has_instead = any(rule.instead for rule in rules)
    returning_rule = rewriting.answers() if has_instead else None
    steps: list[Step] = []
    for rule in rules:
        for action in rewriting.actions(rule):
            kind = next(iter(action))
            if original is None:
                action = rewriting.returning(action, answers=rule is returning_rule)
            counts = original is None and rule.instead and kind == rewriting.kind
            steps.append(Step(_as_owner(make(action, types, inside), relation, rule), counts))
    if "withClause" in rewriting.inner and len(steps) + (original is not None) > 1:
        message = "WITH cannot be used in a query that is rewritten by rules into multiple queries"
        raise QueryError(message, "0A000")
    if original is not None:
        original_step = Step(make(original, types, inside), counts=True)
        steps = [original_step, *steps] if event == INSERT else [*steps, original_step]
        return tuple(steps), needs, original_step.prepared.columns
    columns = next((step.prepared.columns for step in steps if step.counts and step.prepared.columns), None)
    return tuple(steps), needs, columns


def _as_owner(action: Prepared, relation: Table | View, rule: Rule) -> Prepared:
    """Make an action use the owner's privileges on the relations that the rule names, and the user's elsewhere."""
    named = {relation.id, *relations_read(rule)}
    needs = tuple(
        need._replace(role=relation.owner) if need.kind == "r" and not need.role and need.oid in named else need
        for need in action.needs
    )
    steps = action.steps and tuple(replace(s, prepared=_as_owner(s.prepared, relation, rule)) for s in action.steps)
    return replace(action, needs=needs, steps=steps)
