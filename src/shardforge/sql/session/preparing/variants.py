"""Finds or builds the *variant* of a plan for the values of one execution (see `plan.guards`).

A variant is built when an execution first needs it, so planning time grows with the outcomes that occur, and not with
those that could. It reads the same tables as the plan that it replaces, and is admitted like any other plan.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

from shardforge.scheduler.yielding import takes_long
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.execute import Executable
from shardforge.sql.execute.fastpath.parameters import Parameters
from shardforge.sql.parse.constants import lift, trimmed
from shardforge.sql.plan import plan
from shardforge.sql.plan.guards import OpenGuards
from shardforge.sql.session.plan_cache.outline import ChosenPlan, PlanOwner
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.route import Route
from shardforge.sql.session.preparing import tenant_plans
from shardforge.sql.session.preparing.recording import RecordingCatalog
from shardforge.sql.session.state import SessionState


def cached_variant(session: SessionState, prepared: Prepared, values: Sequence[Any]) -> Prepared | None:
    """Return the statement with its plan for these values, or None if that is not cached. It must still be admitted."""
    while outcome := _outcome(session, prepared, values):
        found = _find(session, prepared, outcome)
        if found is None:
            return None
        prepared = prepared.with_plan(found, values)
    return prepared


def with_variant(
    session: SessionState, prepared: Prepared, values: Sequence[Any], catalog: CatalogSnapshot | None = None
) -> Prepared:
    """Return the statement with its plan for these values. A stale one is left for admission to replan.

    `catalog` is the catalog that the statement was prepared with, if that is not the session's own.
    """
    while (outcome := _outcome(session, prepared, values)) and (catalog is not None or session.is_fresh(prepared)):
        found = (
            _found_or_built(session, prepared, outcome)
            if catalog is None
            else _plan(session, prepared, outcome, catalog)
        )
        prepared = prepared.with_plan(found, values)
    return prepared


def with_outcomes(session: SessionState, prepared: Prepared, outcomes: Sequence[int]) -> Prepared:
    """Return the statement with the variant that another process has chosen, if its plan has such variants here."""
    for outcome in outcomes:
        if prepared.executable is not None and prepared.executable.guards is not None and prepared.outline is None:
            prepared = prepared.with_plan(_found_or_built(session, prepared, outcome), None)
    return prepared


def _outcome(session: SessionState, prepared: Prepared, values: Sequence[Any]) -> int:
    """Evaluate the open guards of a statement's plan. Returns 0 if none is true, so that the plan itself should run."""
    guards = None if prepared.executable is None else prepared.executable.guards
    return 0 if guards is None else guards.outcome(Parameters(session.context(), values))


def _open_guards(prepared: Prepared) -> OpenGuards:
    guards = None if prepared.executable is None else prepared.executable.plan.open_guards
    assert guards is not None, "only a plan with open guards has an outcome"
    return guards


def _owner(prepared: Prepared) -> PlanOwner:
    guards = None if prepared.executable is None else prepared.executable.guards
    assert guards is not None, "only a plan with open guards has variants"
    owner: PlanOwner = guards.variants or PlanOwner()
    guards.variants = owner
    return owner


def _key(prepared: Prepared, outcome: int) -> object:
    return outcome, prepared.dependencies.scope  # roles may share a plan, but not its scope


def _tenant_key(prepared: Prepared, outcome: int, scope: object) -> tuple[object, ...]:
    """Return the key under which tenants share a variant. Their plans must be copies of one model."""
    text = trimmed(prepared.text)
    lifted = lift(text)
    return text if lifted is None else lifted[0], _open_guards(prepared).lineage, outcome, scope


def _may_have_copies(prepared: Prepared) -> bool:
    return prepared.part is not None and not prepared.is_pruned and len(prepared.text) <= tenant_plans.TEXT_MAX


def _find(session: SessionState, prepared: Prepared, outcome: int) -> ChosenPlan | None:
    found = session.instance.plans.variants.get(_owner(prepared), _key(prepared, outcome))
    if found is not None and session.holds(found.dependencies):
        return found
    if not _may_have_copies(prepared) or not session.is_fresh(prepared):
        return None
    copy = tenant_plans.find_for_text(session, partial(_tenant_key, prepared, outcome))
    if copy is None or copy.executable is None:
        return None
    return ChosenPlan(copy.executable, copy.dependencies, copy.locks, copy.route())


def _found_or_built(session: SessionState, prepared: Prepared, outcome: int) -> ChosenPlan:
    catalog = session.catalog  # the statement is valid in this snapshot, even if DDL commits during planning
    found = _find(session, prepared, outcome)
    if found is None:
        found = _plan(session, prepared, outcome, catalog)
        session.instance.plans.variants.put(_owner(prepared), _key(prepared, outcome), found)
        if _may_have_copies(prepared):
            key = _tenant_key(prepared, outcome, prepared.dependencies.scope)
            tenant_plans.offer(session, key, prepared.text, prepared.with_plan(found, None))
    return found


def _plan(session: SessionState, prepared: Prepared, outcome: int, catalog: CatalogSnapshot) -> ChosenPlan:
    takes_long()
    guards, settings, scope = _open_guards(prepared), session.settings, prepared.dependencies.scope
    began_ns = session.instance.clock.monotonic_ns()
    recording = RecordingCatalog(catalog, scope)
    recording.dependencies.include(prepared.dependencies)
    variant = plan(
        guards.bound,
        recording,
        replica=settings.replica,
        off=settings.planner_off,
        changed=guards.changed,
        known=guards.given(outcome),
    )
    executable = Executable(variant, packed=prepared.variables is None, fast_paths=settings.fast_paths)
    session.instance.telemetry.planned("guards", (session.instance.clock.monotonic_ns() - began_ns) / 1e9)
    return ChosenPlan(executable, recording.dependencies, prepared.locks, Route(executable, scope))
