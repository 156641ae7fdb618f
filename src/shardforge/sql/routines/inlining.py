"""The planner rule `inline_functions`, which replaces a call of an SQL function by its body so that indexes apply.

    SELECT * FROM t WHERE belongs(owner, 7)   ->   SELECT * FROM t WHERE owner = 7
    SELECT * FROM items() WHERE id = 7        ->   SELECT * FROM (SELECT * FROM item) items WHERE id = 7

A body is bound as a real call would bind it: for the current user, with the session's search path, and with the
collation of its arguments. Its catalog lookups become dependencies of the calling statement, which also inherits the
body's required privileges. A change to the function therefore invalidates the plan, and the statement's privilege
checks, locks and audit lines cover the body's tables.

Invariant: a call whose body has any error is not inlined, so the error is raised only if the call is executed.

Source: PostgreSQL 15, inline_function and inline_set_returning_function (src/backend/optimizer/util/clauses.c).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.bind import BindEnvironment, tree, walk
from shardforge.sql.bind.partitions import with_partitions
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Routine
from shardforge.sql.catalog.expressions.uses import routines_named
from shardforge.sql.catalog.privileges import access_of
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.functions.routines import CallSite
from shardforge.sql.plan.constants import fails_when_folded
from shardforge.sql.plan.logical import ColumnIds, is_computed
from shardforge.sql.plan.paths.indexed import texts_of
from shardforge.sql.plan.rules.cheap_first import evaluation_cost
from shardforge.sql.routines.compilation import compiled_for
from shardforge.sql.routines.conversion import cast
from shardforge.sql.routines.frame import Compiled
from shardforge.sql.routines.sql_bodies import result_expression, uses_only_inputs
from shardforge.sql.routines.validation import check_columns, only_query, returns_whole_row
from shardforge.sql.types import oids
from shardforge.sql.types.registry import is_row_type

INTERRUPTIBLE = True  # safe to preempt: it uses only its own statement and a catalog snapshot

NODES_MAX: Final = 5_000
"""Maximum number of nodes inlined into one statement.

Nested functions that each call the next one twice would otherwise expand exponentially.
"""
_COPIED_COST_MAX: Final = 10.0
"""Maximum cost, in operators, of an argument that inlining can duplicate."""
_STRICT_NODES: Final = (
    *(tree.Param, tree.Const, tree.Relabel, tree.IoCast),
    *(tree.LengthCoercion, tree.CollationKey, tree.FieldSelect),
)
_FORBIDDEN: Final = (tree.LockRows, tree.Insert, tree.Update, tree.Delete, tree.Merge)
"""Nodes that prevent inlining, because only a real call rejects row locks and writes in a non-volatile function."""
_STATEMENT_FIELDS: Final = ("source", "assignments", "returning_expressions", "merged", "changes")
"""The fields of a DML node in which calls are inlined: those that come from the statement.

The other fields hold the table's stored expressions, which can run without a session.
"""


class _Body(NamedTuple):
    """A scalar function's expression, the number of uses of each parameter, and its bind environment."""

    expression: Expression
    uses: Counter[int]
    environment: BindEnvironment


class _TooLargeError(Exception):
    """The bodies of a statement have more than `NODES_MAX` nodes."""


def calls_sql(parts: Sequence[object], catalog: CatalogSnapshot) -> bool:
    """Whether one of a statement's nodes calls an SQL function."""
    calls = (part for part in each(parts) if type(part) is tree.Call and part.proc >= FIRST_USER_OID)
    return any(_plain_routine(call, catalog) is not None for call in calls)


def inline_functions(bound: tree.BoundStatement, environment: BindEnvironment) -> tree.BoundStatement:
    """Apply the rule, and add the bodies' required privileges to the statement's `environment`."""
    inlining = _Inlining(bound, environment)
    try:
        rewritten: tree.BoundStatement = inlining.within(bound, frozenset())
    except _TooLargeError, RecursionError:  # all or nothing, so that equal expressions stay equal
        return bound
    for body_env in inlining.taken.values():
        environment.needs.include(body_env.needs)
    return rewritten


def _plain_routine(call: tree.Call, catalog: CatalogSnapshot) -> Routine | None:
    """The called function, if it is an SQL function that runs with its caller's role and settings."""
    known = catalog.routines.get(call.proc)
    routine = None if known is None else known.routine
    if routine is None or routine.language != "sql" or routine.kind != "f":
        return None
    return None if routine.security_definer or routine.settings else routine


class _Inlining:
    """Applies the rule to one statement."""

    def __init__(self, bound: tree.BoundStatement, environment: BindEnvironment) -> None:
        self._environment, self._catalog = environment, environment.catalog
        self._last_column = self._last_cte = self._nodes = 0
        self._indexed: set[int] = set()
        """The functions used in indexes of the statement's tables. Inlining them would prevent the index match."""
        self._bodies: dict[CallSite, _Body | None] = {}
        self._subqueries: list[tuple[tree.FunctionScan, tree.Relation]] = []
        self.taken: dict[int, BindEnvironment] = {}
        """The environments of the inlined bodies, by id()."""
        self._note(bound)

    def _note(self, bound: object) -> None:
        """Record the highest column and CTE ids in `bound`, and the functions that its tables' indexes use."""
        self._last_column = max(self._last_column, ColumnIds(bound).take())
        for node in walk.nodes(bound):
            if isinstance(node, tree.Cte):
                self._last_cte = max(self._last_cte, node.name)
            elif isinstance(node, tree.Scan):
                for table in each(list(with_partitions(self._catalog, node.table))):
                    self._indexed.update(oid for text in texts_of(table) for oid in routines_named(text))

    def within(self, value: Any, inside: frozenset[int]) -> Any:
        """Apply the rule to a subtree. `inside` has the oids of the functions whose inlined bodies contain it."""

        def change(node: Any) -> Any:
            if type(node) is tree.Call:
                return self._call(self._with_arguments(node, inside), inside) if node.proc >= FIRST_USER_OID else None
            if type(node) is tree.FunctionScan:
                return self._scan(node, inside)
            if type(node) is tree.Subquery and node.test is not None:
                return replace(node, query=self.within(node.query, inside), test=self._test(node, inside))
            if type(node) is tree.Case and node.subject is not None:
                return self._simple_case(node, inside)
            if isinstance(node, tree.Change):
                names = [name for name in _STATEMENT_FIELDS if hasattr(node, name)]
                written: dict[str, Any] = {name: self.within(getattr(node, name), inside) for name in names}
                return replace(node, **written)
            return node if type(node) is tree.ListedRows else None

        return walk.transformed(value, change)

    def _test(self, subquery: tree.Subquery, inside: frozenset[int]) -> Expression | None:
        """Inline within an ANY or ALL test. Its operators stay, as the planner treats each as a column comparison."""
        outputs = {output.column for output in subquery.query.outputs}
        return walk.transformed(
            subquery.test, lambda node: self.within(node, inside) if outputs.isdisjoint(walk.references(node)) else None
        )

    def _simple_case(self, case: tree.Case, inside: frozenset[int]) -> tree.Case:
        """Inline calls within a simple CASE, except the operators and casts that are applied to its subject.

        Inlining those could move the subject into a nested CASE, which would hide it.
        """

        def beside_subject(node: Any) -> Any:
            return None if node != case.subject and case.subject in walk.nodes(node) else self.within(node, inside)

        whens = tuple((walk.transformed(when, beside_subject), self.within(then, inside)) for when, then in case.whens)
        subject, otherwise = self.within((case.subject, case.otherwise), inside)
        return replace(case, whens=whens, otherwise=otherwise, subject=subject)

    def _with_arguments(self, call: tree.Call, inside: frozenset[int]) -> tree.Call:
        return replace(call, args=self.within(call.args, inside))

    def _routine(self, call: tree.Call, inside: frozenset[int]) -> Routine | None:
        """The called function, or None if something other than its body prevents inlining."""
        routine = None if call.proc in inside else _plain_routine(call, self._catalog)
        if routine is None or walk.has_set(call.args) or any(arg.type == oids.RECORD for arg in call.args):
            return None
        # A cached plan would ignore standard_conforming_strings.
        if "\\" in routine.source and not routine.standard_body:
            return None
        # Keep a call whose constant argument raises an error. PostgreSQL raises it even if the body never uses it.
        return None if any(map(is_computed, call.args)) and fails_when_folded(call.args) else routine

    def _compiled(self, routine: Routine, call: tree.Call) -> tuple[Compiled, BindEnvironment] | None:
        outer = self._environment
        body_env = BindEnvironment(outer.catalog, outer.search_path, outer.settings)
        body_env.last_column, body_env.last_cte = self._last_column, self._last_cte
        try:
            return compiled_for(routine, _call_site(call), body_env), body_env
        except QueryError:
            return None

    def _is_allowed(self, body: BindEnvironment) -> bool:
        """Whether the user has the privileges that a body needs.

        If not, the call is not inlined, so that the error is raised only if the call is executed.
        """
        needs = body.needs.listed()
        access = access_of(self._catalog, body.settings.acting_role(self._catalog)) if needs else None
        try:
            if access is not None:
                access.check(needs)
        except QueryError:
            return False
        return True

    def _take(self, inlined: object, body: BindEnvironment) -> None:
        self.taken[id(body)] = body
        self._nodes += sum(1 for _ in walk.nodes(inlined))
        if self._nodes > NODES_MAX:
            raise _TooLargeError

    # ---- scalar functions ------------------------------------------------------------------------

    def _call(self, call: tree.Call, inside: frozenset[int]) -> Expression:
        if call.retset or call.proc in self._indexed:
            return call
        routine = self._routine(call, inside)
        body = None if routine is None else self._body(routine, call)
        if body is None or not all(self._may_copy(arg) for at, arg in enumerate(call.args) if body.uses[at] > 1):
            return call
        substituted = _with_values(body.expression, call.args)
        self._take(substituted, body.environment)
        inlined: Expression = self.within(substituted, inside | {call.proc})
        return inlined

    def _body(self, routine: Routine, call: tree.Call) -> _Body | None:
        use = _call_site(call)
        if use not in self._bodies:
            self._bodies[use] = self._bound_body(routine, call)
        return self._bodies[use]

    def _bound_body(self, routine: Routine, call: tree.Call) -> _Body | None:
        compiled = self._compiled(routine, call)
        expression = None if compiled is None else result_expression(*compiled)
        if compiled is None or expression is None or not self._is_allowed(compiled[1]):
            return None
        parts = list(walk.nodes(expression))
        uses = Counter(part.index for part in parts if isinstance(part, tree.Param))
        # The body must not be more volatile than declared. The letters i, s and v sort in that order.
        if any(isinstance(part, tree.Call) and part.volatile > routine.volatility for part in parts):
            return None
        if routine.strict and (len(uses) < len(call.args) or not all(map(_is_strict, parts))):
            return None
        return _Body(expression, uses, compiled[1])

    def _may_copy(self, argument: Expression) -> bool:
        if walk.is_volatile(argument) or walk.has(argument, tree.Subquery):
            return False
        return evaluation_cost(argument, self._catalog) <= _COPIED_COST_MAX

    # ---- functions in FROM -----------------------------------------------------------------------

    def _scan(self, scan: tree.FunctionScan, inside: frozenset[int]) -> tree.Relation:
        """Inline a function in FROM.

        Equal calls get the same subquery. A subquery that appears twice in the tree runs only once if its copies are
        equal, and inlining must preserve that.
        """
        result = next((result for known, result in self._subqueries if known == scan), None)
        if result is None:
            functions = tuple(
                self._with_arguments(one, inside) if isinstance(one, tree.Call) else self.within(one, inside)
                for one in scan.functions
            )
            result = replace(scan, functions=functions)
            if len(functions) == 1 and scan.ordinality is None and isinstance(call := functions[0], tree.Call):
                result = self._subquery(call, scan.columns[0], inside) or result
            self._subqueries.append((scan, result))
        return result

    def _subquery(self, call: tree.Call, columns: Sequence[ColumnId], inside: frozenset[int]) -> tree.Relation | None:
        if not call.retset or call.strict or call.volatile == "v" or call.type == oids.VOID:
            return None
        if walk.is_volatile(call.args) or walk.has(call.args, tree.Subquery):
            return None
        routine = self._routine(call, inside)
        compiled = None if routine is None else self._compiled(routine, call)
        query = None if compiled is None else only_query(*compiled)
        if compiled is None or query is None or walk.has(query, *_FORBIDDEN):
            return None
        body, body_env = compiled
        values = _results(body, query, body_env) if uses_only_inputs(body, query) else None
        if values is None or len(values) != len(columns) or not self._is_allowed(body_env):
            return None
        substituted = _with_values(tree.Project(query.root, tuple(zip(columns, values, strict=True))), call.args)
        self._note(substituted)
        self._take(substituted, body_env)
        inlined: tree.Relation = self.within(substituted, inside | {call.proc})
        return inlined


def _call_site(call: tree.Call) -> CallSite:
    types = tuple(arg.type for arg in call.args)
    return CallSite(call.proc, types, call.type, call.collation, call.columns, call.domain, call.column_domains)


def _is_strict(node: Any) -> bool:
    """Whether a node is strict, that is, NULL whenever any of its inputs is NULL."""
    if isinstance(node, tree.Call | tree.CollatedCall):
        return node.strict
    return isinstance(node, _STRICT_NODES) or (isinstance(node, tree.BoolOp) and node.op == "not")


def _with_values(body: Any, arguments: Sequence[Expression]) -> Any:
    """Substitute arguments for a body's parameters. A field of a whole-row argument becomes that column."""

    def change(node: Any) -> Any:
        match node:
            case tree.Param(index=index):
                return arguments[index]
            case tree.FieldSelect(arg=tree.Param(index=index), offset=offset):
                row = arguments[index]
                if isinstance(row, tree.RowExpr) and row.whole and row.args[offset].type == node.type:
                    return row.args[offset]
        return None

    return walk.transformed(body, change)


def _results(body: Compiled, query: tree.Query, environment: BindEnvironment) -> list[Expression] | None:
    """The outputs of a body's query as the columns of its result; None if they need more than an assignment cast."""
    if body.checked or returns_whole_row(body, query.outputs) or (body.result == oids.RECORD and not body.fields):
        return None
    result_types = [(type_oid, typmod) for _, type_oid, typmod in body.fields] or [(body.result, -1)]
    scope, values = Scope(Shared(environment)), []
    try:
        check_columns(body, query.outputs, environment.catalog)
        for output, (type_oid, typmod) in zip(query.outputs, result_types, strict=True):
            if output.type == oids.RECORD or (is_row_type(output.type) and output.type != type_oid):
                return None
            values.append(cast(scope, tree.ColumnRef(output.column, output.type, output.typmod), type_oid, typmod))
    except QueryError:
        return None
    return values
