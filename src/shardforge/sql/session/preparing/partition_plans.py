"""Plans a statement on partitioned tables for the partitions that its values select.

The plan cache stores such a statement as an `Outline`, which refers to no partition. Each execution prunes the
partitions, and then finds or builds a plan that covers only the remaining ones. That plan goes through locking and
admission like any other.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import prod
from typing import Any, Final

from shardforge.scheduler.yielding import takes_long
from shardforge.sql.bind import walk
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.execute import Executable
from shardforge.sql.execute.fastpath.parameters import Parameters
from shardforge.sql.plan import plan
from shardforge.sql.plan.partition_scans import Chosen, with_partitions_read
from shardforge.sql.session.plan_cache.outline import ChosenPlan, Outline
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.route import Route
from shardforge.sql.session.plan_cache.tables_used import tables_used
from shardforge.sql.session.preparing.recording import RecordingCatalog
from shardforge.sql.session.state import SessionState

COMBINATIONS_MAX: Final = 32
"""After a statement has needed this many combinations of partitions, it may use one plan for all partitions.

Such a statement will probably keep needing new combinations.
"""
PLANNING_FACTOR: Final = 32
"""Planning one partition costs about as much as locking and skipping this many in a plan for all partitions."""


def cached_plan(session: SessionState, prepared: Prepared, values: Sequence[Any]) -> Prepared | None:
    """Return the statement with the cached plan for these values, if any. The caller must still admit it."""
    outline = prepared.outline
    assert outline is not None, "called only for outlines"
    if not session.is_fresh(prepared):
        return None
    found, _ = _find(session, outline, session.catalog, values)
    return None if found is None else prepared.with_plan(found, values)


def with_partitions(
    session: SessionState, prepared: Prepared, values: Sequence[Any] | None, catalog: CatalogSnapshot | None = None
) -> Prepared:
    """Return the statement with a plan for these values, or for any values if `values` is None.

    `catalog` is the catalog that the statement was prepared with, if that is not the session's own.
    """
    while prepared.outline is not None and catalog is None and not session.is_fresh(prepared):
        prepared = session.refreshed(prepared)
        session.check_privileges(prepared)
    outline = prepared.outline
    if outline is None:
        return prepared
    if catalog is not None:
        return prepared.with_plan(_plan(session, prepared, catalog, _choose(session, outline, catalog, values)), values)
    catalog = session.catalog  # the outline is valid in this snapshot, even if DDL commits during planning
    found, chosen = _find(session, outline, catalog, values)
    if found is None:
        found = _plan(session, prepared, catalog, chosen)
        outline.combinations += _is_combination(chosen)
        session.instance.plans.partitions.put(outline, _key(chosen), found)
    return prepared.with_plan(found, values)


def _choose(session: SessionState, outline: Outline, catalog: CatalogSnapshot, values: Sequence[Any] | None) -> Chosen:
    given = Parameters(session.context(), () if values is None else values)
    return outline.choice.choose(catalog, given, has_parameters=values is not None)


def _find(
    session: SessionState, outline: Outline, catalog: CatalogSnapshot, values: Sequence[Any] | None
) -> tuple[ChosenPlan | None, Chosen | None]:
    """Return the cached plan, if any, and the partitions that it should cover, where None means all."""
    chosen = _choose(session, outline, catalog, values)
    covered = None if outline.combinations >= COMBINATIONS_MAX and _is_large_share(catalog, chosen) else chosen
    found = session.instance.plans.partitions.get(outline, _key(covered))
    return found if found is not None and session.holds(found.dependencies) else None, covered


def _levels(chosen: Chosen) -> list[tuple[int, frozenset[int]]]:
    return [level for trees in chosen for kept in trees.values() for level in kept.items()]


def _is_combination(chosen: Chosen | None) -> bool:
    return chosen is not None and any(len(below) > 1 for _, below in _levels(chosen))


def _is_large_share(catalog: CatalogSnapshot, chosen: Chosen) -> bool:
    """Whether running the plan for all partitions is cheaper than building one for the chosen partitions."""
    if not _is_combination(chosen):
        return False
    shares: dict[int, float] = {}
    for oid, below in _levels(chosen):
        table = catalog.table_by_id(oid)
        shares[oid] = len(below) / max(1, 0 if table is None else len(table.partitions))
    return PLANNING_FACTOR * prod(shares.values()) >= 1


def _key(chosen: Chosen | None) -> object:
    if chosen is None:
        return None
    return tuple([frozenset([(key, frozenset(kept.items())) for key, kept in part.items()]) for part in chosen])


def _plan(session: SessionState, prepared: Prepared, catalog: CatalogSnapshot, chosen: Chosen | None) -> ChosenPlan:
    assert prepared.outline is not None, "called only for outlines"
    takes_long()
    settings, scope, clock = session.settings, prepared.dependencies.scope, session.instance.clock
    began_ns = clock.monotonic_ns()
    recording = RecordingCatalog(catalog, scope)
    recording.dependencies.include(prepared.dependencies)
    bound = with_partitions_read(prepared.outline.bound, recording, chosen)
    changed = {} if chosen is None else chosen.changed
    new_plan = plan(bound, recording, replica=settings.replica, off=settings.planner_off, changed=changed)
    executable = Executable(new_plan, packed=prepared.variables is None, fast_paths=settings.fast_paths)
    locks = tables_used(list(walk.nodes(bound)), recording, prepared.needs, changed)
    session.instance.telemetry.planned("partitions", (clock.monotonic_ns() - began_ns) / 1e9)
    return ChosenPlan(executable, recording.dependencies, locks, Route(executable, scope))
