"""What all parts of the planner share while they plan one statement."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.plan.costs import Want
from shardforge.sql.plan.estimate import Estimates
from shardforge.sql.plan.logical import ColumnIds, Relation
from shardforge.sql.plan.nodes import Node

if TYPE_CHECKING:
    from shardforge.sql.plan.paths.indexes import KnownPaths

PATHS: Final = {
    "index_scans": "conditions become spans of indexes",
    "index_unions": "the arms of an OR are read from an index each",
    "index_only_scans": "columns are read from an index's entries, without the rows",
    "row_key_spans": "a search or a union fetches only the rows whose primary keys can pass",
    "index_order": "an index gives the order, in place of a sort",
    "single_rows": "a LIMIT is dropped where one key is read",
    "merge_append": "the parts of a UNION ALL, and partitions, are read in order and merged",
    "rival_indexes": "a scan changes to another index that turns out to have few entries",
    "rival_plans": "a join under LIMIT changes between reading in order and sorting",
    "rival_joins": "a join begins with another table that turns out to have few rows",
    "join_order": "joins are ordered by their costs, and not as they are written",
    "join_lookups": "a join looks its outer rows up",
    "optional_joins": "an outer join is an inner one while an optional filter over it is on",
    "nested_subqueries": "EXISTS and IN become joins though they have joins or subqueries over their correlation",
    "hashed_exists": "an EXISTS that is no join, and has no index, keeps the keys that it has read",
    "group_by_keys": "the columns of a table are not compared where its primary key is among those of GROUP BY",
    "streamed_windows": "a window reads its rows in the order of an index, and only as far as they are needed",
}
"""The ways to run a statement that can be switched off, beside the rules."""


@dataclass(frozen=True, slots=True)
class PlanContext:
    """The planning of one statement."""

    catalog: CatalogSnapshot
    ids: ColumnIds
    estimates: Estimates
    paths: KnownPaths
    off: frozenset[str]
    """The names of the rules and paths that the session has switched off."""
    build: Callable[[Relation, Want], Node]
    """Plans a part of the statement."""
    hurried: bool
    """Whether planning has taken so long that no part is planned a second time."""
    acting: Mapping[int, list[Any]]
    """The side effects of the WITH queries that have some, by their names."""
    sought: dict[tuple[int, ...], tuple[object, Relation]]
    """Inputs of joins with the joins' conditions inside, by the identities of both. These are kept beside them."""
