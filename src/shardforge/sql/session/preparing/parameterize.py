"""Builds one plan for all statements that differ only in their literals, such as `id = 1` and `id = 2`.

A statement's template (its text without the literals) maps to a `TemplatePlans`, which records the literals that cannot
become parameters: ordinals, type modifiers and sequence names, for example. Their values select a `TemplatePlan`, which
runs with the other values as parameters.

To make sure that parameters do not change the meaning, the first statement of a template is bound twice: once as
written, and once with its literals as parameters. The parameters get the types that PostgreSQL gives the literals, so a
string starts out untyped. The second tree is planned and cached only if substituting the values into it reproduces the
first.

The binder never sees a parameter's value, so what the comparison proves for one value holds for every value that the
type's input function accepts. A statement with an invalid value is prepared from its own text, which reports the error.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from shardforge.errors import DatabaseError, QueryError
from shardforge.sql.bind import BindEnvironment, bind_statement, tree, walk
from shardforge.sql.catalog.descriptors import DOMAIN_OIDS
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.parse import Node, Statement, Value, kinds, literals, parse
from shardforge.sql.parse.constants import INT4, INT8, LITERALS_MAX, NUMERIC, STRING, filled
from shardforge.sql.parse.list_lengths import Lifted
from shardforge.sql.plan.constants import constant_calls
from shardforge.sql.plan.partition_scans import deciding_literals
from shardforge.sql.plan.paths.indexed import needed_literals
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.templates import LIMIT_MIN, Conversion, TemplatePlan, TemplatePlans
from shardforge.sql.session.preparing import tenant_plans
from shardforge.sql.session.preparing.list_parameters import counted_from_end, with_arrays
from shardforge.sql.session.preparing.literal_nodes import LiteralNodes
from shardforge.sql.session.preparing.lookup import Request
from shardforge.sql.session.preparing.recording import RecordingCatalog
from shardforge.sql.session.preparing.rules import rules_for
from shardforge.sql.session.preparing.statements import UNKNOWN_TYPES, planned
from shardforge.sql.session.preparing.tree_equality import compare, folded
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.session.state import SessionState
from shardforge.sql.types import oids
from shardforge.sql.types.datetime.relative_literals import depends_on_now

_TYPES: Final[Mapping[str, int | None]] = {
    INT4: oids.INT4,
    INT8: oids.INT8,
    NUMERIC: oids.NUMERIC,
    STRING: None,
}
_ROUNDS_MAX: Final = 5
"""Maximum number of binding rounds for finding out which literals cannot become parameters."""


def prepare(
    session: SessionState, request: Request, statement: Statement, catalog: RecordingCatalog, path: tuple[str, ...]
) -> Prepared | None:
    """Plan and cache a statement with its literals as parameters. Returns None if they cannot be parameterized."""
    scope = catalog.dependencies.scope
    lifted = request.lifted(session, scope)
    if lifted is None or rules_for(catalog, statement.node, path, replica=session.settings.replica) is not None:
        return None
    if statement.marked is not None and not lifted.lists:  # its tree has no nodes for the literals of a long list
        return None
    plan = _shared_plan(session, request, Parameterization(statement, lifted, catalog, session.settings, path))
    # The lists could not become arrays, so retry with each element of the padded lists as its own parameter.
    if plan is None and lifted.lists and (lifted := request.lifted(session, scope)) and not lifted.lists:
        plan = _shared_plan(session, request, Parameterization(statement, lifted, catalog, session.settings, path))
    if plan is None or lifted is None:
        return None
    return plan.with_values(statement.text, request.types, lifted, session.settings)


def _shared_plan(session: SessionState, request: Request, attempt: Parameterization) -> TemplatePlan | None:
    lifted, dependencies, forms = attempt.lifted, attempt.catalog.dependencies, session.instance.plans.forms
    key = request.template_key(lifted, dependencies.scope)
    form = forms.get(key)
    if form is not None and form.kept is None and session.holds(form.dependencies):
        return None
    if form is None and len(lifted.values) > LITERALS_MAX:
        # Binding so many literals twice is slow, so plan the template only if it recurs. A batch with NULLs or booleans
        # among its values rarely repeats its template.
        forms.put(key, TemplatePlans((), dependencies))
        return None
    plan = None if form is None else form.plan_for(lifted)
    if plan is not None and session.is_fresh(plan.prepared):
        return plan
    try:
        if lifted.types is not None:
            found = replace(attempt, statement=parse(lifted.template)[0]).plan_of_parameters(lifted.types)
        elif lifted.lists or (request.gathers and len(literals(attempt.statement.text)) != len(lifted.values)):
            found = replace(attempt, statement=parse(filled(lifted.template, lifted.values))[0]).plan()
        else:
            found = attempt.plan()
    except QueryError, RecursionError, _DependsOnNowError:
        return None  # other values may succeed, and only the original text gives the right error position
    if found is None:
        forms.put(key, TemplatePlans(None, dependencies))
        return None
    (new, plan), form = found, forms.get(key)
    if form is None or (form.kept, form.limits) != (new.kept, new.limits):
        form = new
        forms.put(key, form)
    plan.prepared.part = request.part
    form.add(lifted, plan)
    tenant_plans.offer(session, key, request.text, plan.prepared, form.with_only(lifted, plan))
    return plan


@dataclass(frozen=True, slots=True)
class Parameterization:
    """One attempt at turning the literals of a statement into parameters."""

    statement: Statement
    lifted: Lifted
    catalog: RecordingCatalog
    settings: Settings
    search_path: tuple[str, ...]

    @property
    def values(self) -> tuple[Value, ...]:
        """The literals of the statement."""
        return self.lifted.values

    def _environment(self, types: list[int | None], kept: set[int] | None) -> BindEnvironment:
        return BindEnvironment(
            catalog=self.catalog,
            search_path=self.search_path,
            settings=self.settings,
            parameter_types=types,
            text=self.statement.text,
            kept_literals=kept,
        )

    def plan_of_parameters(self, types: tuple[int, ...]) -> tuple[TemplatePlans, TemplatePlan] | None:
        """Like `plan`, for a statement that already has parameters of these types. No literal is parameterized."""
        if any(oid in DOMAIN_OIDS for oid in types):
            return None
        environment = self._environment([None if oid in UNKNOWN_TYPES else oid for oid in types], None)
        bound = with_arrays(bind_statement(self.statement.node, environment), self.lifted, environment.catalog)
        # ON CONFLICT stores parameters where tree walks do not find them.
        if bound is None or environment.parameter_domains or walk.has(bound, tree.Insert):
            return None
        prepared = planned(self.statement, counted_from_end(bound, len(types)), environment, self.settings)
        if prepared.executable is None or prepared.executable.plan.failure is not None:
            return None
        return TemplatePlans((), self.catalog.dependencies), TemplatePlan(prepared, ())

    def plan(self) -> tuple[TemplatePlans, TemplatePlan] | None:
        """Return a `TemplatePlans` that records the unparameterized literals, and a plan for any values of the others.

        Returns None if no plan can be shared. Raises binding errors.
        """
        exact: tree.BoundStatement | None = None
        nodes = LiteralNodes(literals(self.statement.text), self.values)
        kept: set[int] = set()
        for _ in range(_ROUNDS_MAX):
            node, negative = nodes.lift(self.statement.node, kept)
            kept |= set(range(len(self.values))) - negative.keys()
            if len(kept) == len(self.values):
                return None
            exact = exact or bind_statement(self.statement.node, self._environment([], None))
            environment = self._environment(self._declared(kept), set())
            try:
                bound = bind_statement(node, environment)
            except DatabaseError:
                return None
            must_keep = (
                (environment.kept_literals or set())
                | needed_literals(bound, environment.catalog)
                | deciding_literals(bound)
            )
            if must_keep:
                kept |= must_keep
                continue
            conversions = self._conversions(environment, negative)
            found = compare(exact, bound, self._parameters(conversions))
            if not found.equal:
                return None
            if not found.different:
                derived = {id(call): call for call in constant_calls(bound)} | found.conversions
                counts = {index: int(self.values[index]) for index in sorted(nodes.limits)}
                limits = {index: count for index, count in counts.items() if index not in kept or count < LIMIT_MIN}
                form = TemplatePlans(tuple(sorted(kept - limits.keys())), self.catalog.dependencies, tuple(limits))
                plan = self._plan(bound, environment, conversions, tuple(derived.values()), limits)
                return None if plan is None else (form, plan)
            kept |= found.different
        return None

    def _declared(self, kept: set[int]) -> list[int | None]:
        declared = [_TYPES[kind] for kind in kinds(self.lifted.template)]
        return [oids.TEXT if index in kept and known is None else known for index, known in enumerate(declared)]

    def _conversions(self, environment: BindEnvironment, negative: Mapping[int, bool]) -> tuple[Conversion, ...]:
        found = []
        for index, minus in sorted(negative.items()):
            target = environment.parameter_types[index] or oids.TEXT
            value = self.values[index]
            if isinstance(value, str):
                if depends_on_now(target, value):
                    raise _DependsOnNowError
                found.append(Conversion(index, target, minus))
            elif minus:
                found.append(Conversion(index, 0, minus))
        return tuple(found)

    def _parameters(self, conversions: tuple[Conversion, ...]) -> list[Any]:
        params: list[Any] = list(self.values)
        for conversion in conversions:
            params[conversion.index] = conversion.apply(params[conversion.index], self.settings)
        return params

    def _plan(
        self,
        bound: tree.BoundStatement,
        environment: BindEnvironment,
        conversions: tuple[Conversion, ...],
        derived: tuple[tree.Expression, ...],
        limits: Mapping[int, int],
    ) -> TemplatePlan | None:
        if walk.is_volatile(bound) and walk.has(bound, *_MATCHING):
            return None
        without_tree: Node = {next(iter(self.statement.node)): {}}
        listed = {position + offset for position, _ in self.lifted.lists for offset in (0, 1)}
        if listed:
            derived = tuple([one for one in derived if listed.isdisjoint(_parameters_in(one))])
        generic = with_arrays(folded(bound, derived, len(self.values), limits), self.lifted, environment.catalog)
        if generic is None:
            return None
        try:
            prepared = planned(Statement(without_tree, ""), generic, environment, self.settings)
            functions = tuple([compile_expression(expression, {}) for expression in derived])
        except DatabaseError:
            return None
        if prepared.executable is None or prepared.executable.plan.failure is not None:
            return None
        return TemplatePlan(prepared, conversions, functions)


def _parameters_in(expression: tree.Expression) -> list[int]:
    return [node.index for node in walk.nodes(expression) if isinstance(node, tree.Param)]


_MATCHING = (tree.Sort, tree.Aggregate, tree.Distinct, tree.Window)
"""The nodes whose binding merges equal expressions. That changes the result if the expressions are volatile."""


class _DependsOnNowError(Exception):
    """Raised for a literal such as 'today', whose value depends on the current time and so is not constant."""
