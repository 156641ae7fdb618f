"""The planner's entry point: applies the rewrite rules, then chooses access paths and join methods."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from shardforge.errors import DatabaseError
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.partition_maps import Kept
from shardforge.sql.bind.tree import BoundStatement, OutputColumn
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.plan import nodes
from shardforge.sql.plan.barrier_check import check_barriers
from shardforge.sql.plan.barriers import GUARDING_RULES, hides_rows, with_numbered_barriers
from shardforge.sql.plan.build import Builder
from shardforge.sql.plan.changes import ChangePlanner
from shardforge.sql.plan.constants import GivenConstants, with_constants
from shardforge.sql.plan.context import PATHS
from shardforge.sql.plan.estimate import Estimates
from shardforge.sql.plan.explain import Audience, explain_lines
from shardforge.sql.plan.guards import NOTHING_KNOWN, Guards, Known, Lineage, OpenGuards
from shardforge.sql.plan.joins.locked_sides import GivenLocks, locked_side_error
from shardforge.sql.plan.partition_scans import Reading, readings_in
from shardforge.sql.plan.rules import RULES

INLINE_FUNCTIONS: Final = "inline_functions"
"""The rule that inlines function bodies.

It binds those bodies and affects privileges and locks, so `routines` applies it before `plan` is called.
"""
SWITCHES: Final = frozenset((*PATHS, INLINE_FUNCTIONS, *(rule.name for rule in RULES if not rule.needed)))
"""The rules and paths that a session can switch off."""


def switched_off(off: str) -> frozenset[str]:
    """The rules and paths that a value of `shardforge.planner_off` names."""
    return SWITCHES if off == "all" else frozenset(off.split(","))


@dataclass(frozen=True, slots=True)
class Plan:
    """The plan of a statement. `columns` are the result columns, or None if it has no result."""

    kind: str
    columns: tuple[OutputColumn, ...] | None
    root: nodes.Node
    estimates: Estimates
    query: tree.Query | None = None
    """The bound query, so that a large query can run on columnar storage instead. None for other statements."""
    failure: DatabaseError | None = None
    """The error that execution raises before it reads anything (see `constants` and `joins.locked_sides`)."""
    given: GivenConstants | GivenLocks | None = None
    """The check for errors that the parameter values cause before anything is read."""
    open_guards: OpenGuards | None = None
    """The conditions on the parameters under which a variant should run instead, if there are any (see `guards`)."""
    known: Known = NOTHING_KNOWN
    """If it is a variant, the values of guards that it was planned for."""

    def explain(self, audience: Audience, annotation: Callable[[nodes.Node], str] | None = None) -> list[str]:
        """Return the lines of EXPLAIN. `annotation` adds the measurements of EXPLAIN ANALYZE."""
        guards = () if self.open_guards is None else self.open_guards.guards
        return explain_lines(self.root, self.estimates, audience, annotation, guards)


def plan(
    bound: BoundStatement,
    catalog: CatalogSnapshot,
    *,
    replica: bool = False,
    off: str = "",
    changed: Mapping[int, Kept] | None = None,
    readings: list[Reading] | None = None,
    known: Known = NOTHING_KNOWN,
) -> Plan:
    """Plan a bound statement.

    - `replica`: whether the session's replication role is "replica".
    - `off`: a comma-separated list of the rules and paths to disable, or "all".
    - `changed`: the partitions that the statement needs of each target table, unless it needs all of them.
    - `readings`: receives the scans of partitioned tables that are not yet expanded into partitions. A plan with such
      scans is only an *outline*: it is used to choose the partitions, and never runs.
    - `known`: the values of guards. The plan is then a variant, which is valid only if the true ones are true.
    """
    statement, guards = bound, Guards(bound, known)
    bound, failure, constants = with_constants(bound)
    given: GivenConstants | GivenLocks | None = constants
    if failure is None and (refusal := locked_side_error(bound)) is not None:
        failure, given = (None, GivenLocks(bound, constants)) if walk.has(bound, tree.Param) else (refusal, None)
    has_barrier, disabled = hides_rows(bound), switched_off(off)
    if has_barrier:
        bound, disabled = with_numbered_barriers(bound, {}), disabled - GUARDING_RULES
    builder = Builder(catalog, bound, ChangePlanner(catalog, replica=replica, changed=changed), disabled, guards)
    root = builder.query(bound) if isinstance(bound, tree.Query) else builder.change(bound)
    if has_barrier:
        check_barriers(bound, root)
    builder.estimates.finish()
    if readings is not None:
        readings += readings_in(builder.relations)
    guards.open_nulls(root)
    open_guards = OpenGuards(tuple(guards.open), known, statement, changed, Lineage()) if guards.open else None
    if isinstance(bound, tree.Query):
        return Plan("select", bound.outputs, root, builder.estimates, bound, failure, given, open_guards, known)
    kind = type(bound).__name__.lower()
    return Plan(kind, bound.returning, root, builder.estimates, None, failure, given, open_guards, known)
