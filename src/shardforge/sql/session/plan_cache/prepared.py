"""Defines `Prepared`, a statement that is ready to run. A session replans it when its dependencies change."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from shardforge.scheduler.yielding import LaterFree, free_later
from shardforge.sql.bind.environment import Variables
from shardforge.sql.bind.expressions.long_values import CellReader
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.catalog.privileges import Need
from shardforge.sql.catalog.tablelocks import LockOwner
from shardforge.sql.execute import Executable
from shardforge.sql.parse import Statement, parse
from shardforge.sql.parse.list_lengths import Lifted
from shardforge.sql.session.plan_cache.dependencies import Dependencies
from shardforge.sql.session.plan_cache.outline import ChosenPlan, Outline
from shardforge.sql.session.plan_cache.route import Route
from shardforge.sql.session.plan_cache.tables_used import TableUse
from shardforge.sql.types.values import Array
from shardforge.telemetry.statement_tallies import Tally

PLAN_WEIGHT: Final = 100
"""The cost of freeing a short statement's plan, as a number of rows that take equally long to free."""


@dataclass(slots=True)
class Prepared:
    """A statement ready to run. `kind` is the lower-case statement kind, such as 'select' or 'createstmt'."""

    statement: Statement
    kind: str
    parameter_types: tuple[int, ...]
    columns: tuple[OutputColumn, ...] | None
    executable: Executable | None
    dependencies: Dependencies
    declared_types: tuple[int, ...] = ()
    by_sql: bool = False
    """Whether the statement was created by PREPARE rather than by the protocol."""
    locks: tuple[TableUse, ...] = ()
    """The tables to lock before the statement runs."""
    constants: tuple[Any, ...] | None = None
    """The values of the literals that were turned into parameters. They are the executable's arguments."""
    variables: Variables | None = None
    """The variables of the routine that contains the statement."""
    needs: tuple[Need, ...] = ()
    """The privileges that the statement requires."""
    parameter_domains: Mapping[int, int] = field(default_factory=dict)
    """The domains that were declared as parameter types, by parameter position."""
    steps: tuple[Step, ...] | None = None
    """If rules apply to the statement, the statements that run instead, possibly none."""
    later_free: LaterFree | None = None
    """For a long statement, frees the executable in the background."""
    cell_readers: tuple[tuple[int, CellReader], ...] = ()
    """For a plan from `values_plans`: per constant, which long VALUES list it comes from and how to read it."""
    origin: Prepared | None = None
    """The cached statement whose plan this one shares."""
    tally: Tally | None = None
    """The execution metrics of this statement and of the statements that share its plan."""
    reads: bool = False
    """Whether the statement reads at a snapshot; see `reads_rows`."""
    part: str | None = None
    """The part of the text that this statement represents, such as the query of DECLARE.

    It is empty for the whole text, and None if the plan is not shared. The text and the part together determine the
    parse tree.
    """
    miss: str = ""
    """The reason for the plan cache miss. Cleared once `tally` has counted the miss."""
    gathered: Lifted | None = None
    """If the plan takes parameter lists as arrays, the mapping from the statement's parameters to the plan's."""
    known_route: Route | None = None
    outline: Outline | None = None
    """Set for a statement on partitioned tables until its partitions are chosen.

    `executable` must not run until then.
    """
    is_chosen: bool = False
    """Whether its plan was chosen for the values `chosen_for`, or for any values if that is None."""
    is_pruned: bool = False
    """Whether its plan was built from an outline."""
    calls_see_writes: bool = True
    """Whether its functions may return values that depend on the transaction's writes; see `sees_writes`."""
    chosen_for: Sequence[Any] | None = None

    def with_plan(self, plan: ChosenPlan, values: Sequence[Any] | None) -> Prepared:
        """Return a copy of this statement for one execution, with the plan that `values` select."""
        chosen = self.for_statement(self.statement, self.constants)
        chosen.parameter_types, chosen.gathered, chosen.origin = self.parameter_types, self.gathered, self.origin
        chosen.executable, chosen.dependencies, chosen.locks, chosen.known_route = plan
        chosen.outline, chosen.is_chosen, chosen.chosen_for = None, True, values
        chosen.is_pruned = self.is_pruned or self.outline is not None
        return chosen

    def route(self) -> Route:
        """Return the state that is needed to send this plan to a shard's leader for execution."""
        planned = self if self.is_chosen else self.origin or self
        if planned.known_route is None:
            assert self.executable is not None, "only a plan is routed"
            planned.known_route = Route(self.executable, self.dependencies.scope)
        return planned.known_route

    def arguments(self, params: Sequence[Any]) -> Sequence[Any]:
        """Return the executable's arguments for the client's parameter values.

        A plan may take a list such as `IN ($1, $2)` as one array. The plan's arguments are then appended to the
        client's values, and the plan indexes them from the end. The client's values keep their positions because a
        replan during execution uses the statement's original text and parameter numbers.
        """
        if self.constants is not None:
            return self.constants
        if self.gathered is None:
            return params
        plan_args = [params[int(index)] for index in self.gathered.values]
        for position, members in self.gathered.lists:
            plan_args[position] = Array([params[int(index)] for index in members])
        return [*params, *plan_args]

    def for_statement(self, statement: Statement, constants: tuple[Any, ...] | None) -> Prepared:
        """Return another statement that shares this plan. This is a hot path, where `replace` would be too slow."""
        return Prepared(
            statement,
            self.kind,
            self.parameter_types if constants is None else (),
            self.columns,
            self.executable,
            self.dependencies,
            self.declared_types,
            False,
            self.locks,
            constants,
            self.variables,
            self.needs,
            self.parameter_domains,
            self.steps,
            None,
            (),
            self.origin or self,
            None,
            self.reads,
            self.part,
            outline=self.outline,
            calls_see_writes=self.calls_see_writes,
        )

    def may_show_writes(self, owner: LockOwner) -> bool:
        """Whether its result rows may depend on the writes of the transaction that holds these locks."""
        if self.kind == "copystmt":
            return not self.node["CopyStmt"].get("is_from")
        if self.columns is None or self.kind == "variableshowstmt":
            return False
        if self.calls_see_writes or self.outline is not None:
            return True
        return any(owner.may_write(use.table) for use in self.locks)

    def take_miss(self, inner: Prepared) -> None:
        """Attribute a nested statement's plan cache miss to this statement, which is the one that clients see."""
        planned = inner.origin or inner
        if planned.miss:
            self.miss, self.tally, planned.miss = planned.miss, None, ""

    @property
    def has_plan(self) -> bool:
        """Whether it has a plan. False for a utility command, which the session runs directly."""
        return self.executable is not None or self.steps is not None

    @property
    def node(self) -> dict[str, Any]:
        """The parse tree: a dict whose only key is the node's name."""
        return self.statement.node

    @property
    def described_types(self) -> tuple[int, ...]:
        """The parameter types as reported to clients, with domains rather than their base types."""
        return tuple(self.parameter_domains.get(n, oid) for n, oid in enumerate(self.parameter_types))

    @property
    def text(self) -> str:
        """The statement's text."""
        return self.statement.text

    @property
    def tag(self) -> str:
        """The command tag without the row count."""
        return "INSERT 0" if self.kind == "insert" else self.kind.upper()

    @property
    def shape(self) -> list[tuple[str, int]]:
        """Names and types of the result columns."""
        return [(column.name, column.type) for column in self.columns or ()]

    def parsed(self) -> Statement:
        """Return the statement with its own parse tree, reparsing it if it shares another statement's plan."""
        borrowed = self.constants is not None or self.origin is not None
        return parse(self.text)[0] if borrowed and not self.part else self.statement


@dataclass(slots=True)
class Step:
    """One of the statements that rules have rewritten a statement into."""

    prepared: Prepared
    counts: bool = False
    """Whether its command tag becomes the tag of the original statement."""


def release_all(statements: dict[str, Prepared]) -> None:
    """Remove all named statements. If there are many, they are freed incrementally."""
    free_later(list(statements.values()), PLAN_WEIGHT)
    statements.clear()
