"""From a bound statement to a plan: rewriting rules, then access paths and join methods."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from shardforge.errors import DatabaseError
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import BoundStatement, OutputColumn
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.plan import nodes
from shardforge.sql.plan.build import Builder
from shardforge.sql.plan.changes import ChangePlanner
from shardforge.sql.plan.constants import GivenConstants, with_constants
from shardforge.sql.plan.explain import explain_lines
from shardforge.sql.plan.logical import ColumnIds
from shardforge.sql.plan.rules import apply_rules


@dataclass(frozen=True, slots=True)
class Plan:
    """What a statement will do. `columns` are the result's, None when there are none."""

    kind: str
    columns: tuple[OutputColumn, ...] | None
    root: nodes.Node
    query: tree.Query | None = None
    """What was planned, unless it changes something: large queries are answered from columns."""
    failure: DatabaseError | None = None
    """What running it fails with before it reads anything (`constants`)."""
    given: GivenConstants | None = None
    """What its parameters may make it fail with before it reads anything."""

    def explain(self, annotation: Callable[[nodes.Node], str] | None = None) -> list[str]:
        """The lines of EXPLAIN; `annotation` adds what EXPLAIN ANALYZE found out."""
        return explain_lines(self.root, annotation)


def plan(bound: BoundStatement, catalog: CatalogSnapshot, *, replica: bool = False) -> Plan:
    """The plan of a bound statement; `replica`: for a session whose replication role that is."""
    bound, failure, given = with_constants(bound)
    builder = Builder(catalog, ColumnIds(bound), ChangePlanner(catalog, replica=replica))
    if isinstance(bound, tree.Query):
        return Plan("select", bound.outputs, builder.query(bound), bound, failure, given)
    if isinstance(bound, tree.Merge):
        return Plan("merge", None, _merge(bound, builder), failure=failure, given=given)
    root = builder.statement(bound)
    return Plan(type(bound).__name__.lower(), bound.returning, root, failure=failure, given=given)


def _merge(bound: tree.Merge, builder: Builder) -> nodes.Merge:
    merged = builder.cte(replace(bound.merged, query=apply_rules(bound.merged.query, builder.ids)))
    return nodes.Merge(
        columns=(),
        rows=merged.plan.rows,
        merged=merged,
        changes=tuple(map(builder.statement, bound.changes)),
        key=bound.key,
        which=bound.which,
        places=bound.places,
        changing=bound.changing,
    )
