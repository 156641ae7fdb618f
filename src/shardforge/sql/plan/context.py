"""Defines the state that all parts of the planner share while they plan one statement."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.plan.costs import Requirements
from shardforge.sql.plan.estimate import Estimates
from shardforge.sql.plan.logical import ColumnIds, Relation
from shardforge.sql.plan.nodes import Node

if TYPE_CHECKING:
    from shardforge.sql.plan.guards import Guards
    from shardforge.sql.plan.paths.indexes import KnownPaths

PATHS: Final = {
    "index_scans": "conditions become spans of indexes",
    "index_unions": "each arm of an OR is read from its own index",
    "index_only_scans": "columns are read from an index's entries, without the rows",
    "row_key_spans": "a search or a union fetches only the rows whose primary keys can match",
    "index_order": "an index provides the order instead of a sort",
    "single_rows": "a LIMIT is dropped where one key is read",
    "merge_append": "the parts of a UNION ALL, and partitions, are read in order and merged",
    "rival_indexes": "a scan switches to another index that turns out to have few entries",
    "rival_plans": "a join under LIMIT switches between reading in order and sorting",
    "rival_joins": "a join begins with another table that turns out to have few rows",
    "join_order": "joins are ordered by their costs, and not as they are written",
    "join_lookups": "a join does an index lookup for each outer row",
    "nested_subqueries": "EXISTS and IN become joins even if they are correlated below a join or subquery",
    "hashed_exists": "an EXISTS that cannot become a join or use an index hashes the keys that it reads",
    "group_by_keys": "a table's other columns are not compared if GROUP BY includes its primary key",
    "streamed_windows": "a window reads its rows in the order of an index, and only as far as they are needed",
}
"""The planning strategies that a session can disable, in addition to the rewrite rules, with what each one does."""


@dataclass(frozen=True, slots=True)
class ScanContext:
    """The state that is needed to find a table's access paths, and to estimate their rows."""

    catalog: CatalogSnapshot
    estimates: Estimates
    guards: Guards
    off: frozenset[str]
    """The names of the rules and paths that the session has switched off."""


@dataclass(frozen=True, slots=True)
class PlanContext(ScanContext):
    """The shared state for planning one statement."""

    ids: ColumnIds
    paths: KnownPaths
    build: Callable[[Relation, Requirements], Node]
    """Plans a part of the statement."""
    hurried: bool
    """Whether the planning budget is used up. If so, alternative plans for a part are no longer tried."""
    acting: Mapping[int, list[Any]]
    """The side effects of each WITH query that has any, by name."""
    sought: dict[tuple[int, ...], tuple[object, Relation]]
    """Join inputs with join conditions pushed in, cached by the id() of the input and of each condition.

    Each entry keeps those objects alive, so that their ids cannot be reused.
    """
