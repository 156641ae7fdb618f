"""A prepared statement. A session prepares it again when its dependencies no longer hold."""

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
from shardforge.sql.session.plan_cache.outline import Outline, PartitionPlan
from shardforge.sql.session.plan_cache.route import Route
from shardforge.sql.session.plan_cache.tables_used import TableUse
from shardforge.sql.types.values import Array
from shardforge.telemetry.statement_tallies import Tally

PLAN_WEIGHT: Final = 100
"""Freeing the plan of a short statement takes as long as freeing this number of rows."""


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
    """Made by PREPARE rather than by the protocol."""
    locks: tuple[TableUse, ...] = ()
    """The tables to lock before it runs."""
    constants: tuple[Any, ...] | None = None
    """The values of the literals that have become parameters: the executable runs with them."""
    variables: Variables | None = None
    """The variables of the routine that it is a part of."""
    needs: tuple[Need, ...] = ()
    """The rights that it takes."""
    parameter_domains: Mapping[int, int] = field(default_factory=dict)
    """The domains that were declared as types of parameters, by their places."""
    steps: tuple[Step, ...] | None = None
    """Where rules hold for it: the statements that are carried out, perhaps none."""
    later_free: LaterFree | None = None
    """Frees the executable later, where the text is long."""
    cell_readers: tuple[tuple[int, CellReader], ...] = ()
    """In a plan that `values_plans` shares: for each constant, the number of a long VALUES and how that is read."""
    origin: Prepared | None = None
    """The cached statement whose plan it shares."""
    tally: Tally | None = None
    """Where its runs are counted, and those of the statements that share its plan."""
    reads: bool = False
    """Whether it reads at a snapshot; see `reads_rows`."""
    part: str | None = None
    """Which part of its text it is, such as the query of DECLARE; empty for the whole. None: its plan is not shared.

    The text and the part together determine the tree.
    """
    miss: str = ""
    """Why it had to be planned, until its tally has counted that."""
    gathered: Lifted | None = None
    """Where its plan takes lists of parameters as arrays: which of its own parameters make those of the plan."""
    known_route: Route | None = None
    outline: Outline | None = None
    """Set while its partitions have still to be chosen. Its own executable must not run then."""
    is_chosen: bool = False
    """Whether its plan has only the partitions for the values `chosen_for`, or for any values if these are None."""
    calls_see_writes: bool = True
    """Whether its functions may return values that depend on the transaction's writes; see `sees_writes`."""
    chosen_for: Sequence[Any] | None = None

    def with_plan(self, plan: PartitionPlan, values: Sequence[Any] | None) -> Prepared:
        """One execution of an outline, with the plan for its values."""
        made = self.for_statement(self.statement, self.constants)
        made.parameter_types, made.gathered, made.origin = self.parameter_types, self.gathered, self.origin
        made.executable, made.dependencies, made.locks, made.known_route = plan
        made.outline, made.is_chosen, made.chosen_for = None, True, values
        return made

    def route(self) -> Route:
        """What its plan keeps about running at leaders."""
        planned = self if self.is_chosen else self.origin or self
        if planned.known_route is None:
            assert self.executable is not None, "only a plan is routed"
            planned.known_route = Route(self.executable, self.dependencies.scope)
        return planned.known_route

    def arguments(self, params: Sequence[Any]) -> Sequence[Any]:
        """What its executable runs with, for these values of its parameters.

        A statement that is planned again while it runs gets a plan of its own text. So the given values stay in
        their places, and a plan with gathered lists counts its parameters from the end.
        """
        if self.constants is not None:
            return self.constants
        if self.gathered is None:
            return params
        made = [params[int(index)] for index in self.gathered.values]
        for place, members in self.gathered.lists:
            made[place] = Array([params[int(index)] for index in members])
        return [*params, *made]

    def for_statement(self, statement: Statement, constants: tuple[Any, ...] | None) -> Prepared:
        """Another statement that runs by this one's plan. It is a hot path, on which `replace` takes too long."""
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
        """Whether its client gets rows that may depend on the writes of the transaction with these locks."""
        if self.kind == "copystmt":
            return not self.node["CopyStmt"].get("is_from")
        if self.columns is None or self.kind == "variableshowstmt":
            return False
        if self.calls_see_writes or self.outline is not None:
            return True
        return any(owner.may_write(use.table) for use in self.locks)

    def take_miss(self, inner: Prepared) -> None:
        """If a statement that this one runs had to be planned, have that counted for this one, which clients know."""
        planned = inner.origin or inner
        if planned.miss:
            self.miss, self.tally, planned.miss = planned.miss, None, ""

    @property
    def has_plan(self) -> bool:
        """False for a command that the session carries out by itself."""
        return self.executable is not None or self.steps is not None

    @property
    def node(self) -> dict[str, Any]:
        """The parser's tree: one key, the node's name."""
        return self.statement.node

    @property
    def described_types(self) -> tuple[int, ...]:
        """The parameters' types as clients are told them: domains by their own names."""
        return tuple(self.parameter_domains.get(n, oid) for n, oid in enumerate(self.parameter_types))

    @property
    def text(self) -> str:
        """The statement's text."""
        return self.statement.text

    @property
    def tag(self) -> str:
        """The word of the command tag."""
        return "INSERT 0" if self.kind == "insert" else self.kind.upper()

    @property
    def shape(self) -> list[tuple[str, int]]:
        """Names and types of the result columns."""
        return [(column.name, column.type) for column in self.columns or ()]

    def parsed(self) -> Statement:
        """The statement with its whole tree, which it does not keep if it runs by another one's plan."""
        borrowed = self.constants is not None or self.origin is not None
        return parse(self.text)[0] if borrowed and not self.part else self.statement


@dataclass(slots=True)
class Step:
    """One of the statements that rules put in the place of another."""

    prepared: Prepared
    counts: bool = False
    """Whether its command tag is that of the whole."""


def release_all(statements: dict[str, Prepared]) -> None:
    """Forget named statements. Many are freed little by little."""
    free_later(list(statements.values()), PLAN_WEIGHT)
    statements.clear()
