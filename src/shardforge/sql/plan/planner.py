"""From a bound statement to a plan: rewriting rules, then access paths and join methods."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from shardforge.errors import DatabaseError
from shardforge.sql.bind import tree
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
from shardforge.sql.plan.partition_scans import Reading, readings_in
from shardforge.sql.plan.rules import RULES

INLINE_FUNCTIONS: Final = "inline_functions"
"""This rule has to bind, and changes which rights and locks are needed. So it comes before `plan`, in `routines`."""
SWITCHES: Final = frozenset((*PATHS, INLINE_FUNCTIONS, *(rule.name for rule in RULES if not rule.needed)))
"""The rules and paths that a session can switch off."""


def switched_off(off: str) -> frozenset[str]:
    """The rules and paths that a value of `shardforge.planner_off` names."""
    return SWITCHES if off == "all" else frozenset(off.split(","))


@dataclass(frozen=True, slots=True)
class Plan:
    """What a statement will do. `columns` are the result's, None when there are none."""

    kind: str
    columns: tuple[OutputColumn, ...] | None
    root: nodes.Node
    estimates: Estimates
    query: tree.Query | None = None
    """What was planned, unless it changes something: large queries are answered from columns."""
    failure: DatabaseError | None = None
    """What running it fails with before it reads anything (`constants`)."""
    given: GivenConstants | None = None
    """What its parameters may make it fail with before it reads anything."""

    def explain(self, audience: Audience, annotation: Callable[[nodes.Node], str] | None = None) -> list[str]:
        """The lines of EXPLAIN; `annotation` adds what EXPLAIN ANALYZE found out."""
        return explain_lines(self.root, self.estimates, audience, annotation)


def plan(
    bound: BoundStatement,
    catalog: CatalogSnapshot,
    *,
    replica: bool = False,
    off: str = "",
    changed: Mapping[int, Kept] | None = None,
    readings: list[Reading] | None = None,
) -> Plan:
    """The plan of a bound statement; `replica`: for a session whose replication role that is.

    `off` names the rules and paths that are not used, with commas between them, or is "all".
    `changed` has the partitions that the statement needs of the tables that it changes, unless it needs all.
    Only the plan of an outline may have scans that are still `spread`. `readings` then gets the places of these.
    """
    bound, failure, given = with_constants(bound)
    has_barrier, unused = hides_rows(bound), switched_off(off)
    if has_barrier:
        bound, unused = with_numbered_barriers(bound, {}), unused - GUARDING_RULES
    builder = Builder(catalog, bound, ChangePlanner(catalog, replica=replica, changed=changed), unused)
    root = builder.query(bound) if isinstance(bound, tree.Query) else builder.change(bound)
    if has_barrier:
        check_barriers(bound, root)
    builder.estimates.finish()
    if readings is not None:
        readings += readings_in(builder.relations)
    if isinstance(bound, tree.Query):
        return Plan("select", bound.outputs, root, builder.estimates, bound, failure, given)
    return Plan(type(bound).__name__.lower(), bound.returning, root, builder.estimates, failure=failure, given=given)
