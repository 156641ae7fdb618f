"""Runs *routed* statements, which sessions send to the shard leaders in this process, and caches their plans.

A request identifies its plan by a digest, and includes the statement's text until the sender knows that the plan is
cached here. Planning is slow, so the call that first delivers the text is declined, and the plan is built in the
background. The session runs a declined statement itself.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Final

from shardforge.errors import DatabaseError
from shardforge.scheduler.slices import DeclinedError
from shardforge.scheduler.yielding import run_preemptible
from shardforge.shard.calls.lone_changes import ChangeDeclined, QueryRows
from shardforge.shard.leader.local import Draft
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.execute import ExecContext, Executable
from shardforge.sql.execute.fastpath.onerow import ChangeByKey
from shardforge.sql.execute.fastpath.parameters import Parameters
from shardforge.sql.execute.fastpath.row_stores import AtLeader
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.parse import Statement, parse
from shardforge.sql.session.fastpath.routing import messages
from shardforge.sql.session.fastpath.routing.changes import RoutedChange, change_in
from shardforge.sql.session.fastpath.routing.messages import AddRow, PlanText, RunPlan
from shardforge.sql.session.fastpath.routing.proxies import ELSEWHERE, RoutedCatalog, RoutedSettings
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.plan_cache.cache import LruCache
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.route import RESULT_BYTES_MAX, UNKNOWN_PLAN, Signature
from shardforge.sql.session.preparing.lookup import Request
from shardforge.sql.session.preparing.shared_plans import prepare_shared
from shardforge.sql.session.preparing.variants import with_outcomes
from shardforge.sql.session.process import NO_ORIGIN
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.session.state import SessionState

INTERRUPTIBLE = False  # its state is shared by all calls

PLANNING_MAX: Final = 8
"""Maximum number of plans being built concurrently. Further texts are ignored, and their senders resend them."""


class _RoutedPlan:
    """A plan and its execution context, shared by all senders."""

    def __init__(self, planner: SessionState, prepared: Prepared, executable: Executable, signature: Signature) -> None:
        self.executable = executable
        self.route = prepared.route()
        self.database_id: int = planner.database_id
        self._signature = signature
        self._dependencies = prepared.dependencies
        self._validated_version = -1
        self._settings = RoutedSettings(planner.settings)
        self.context = ExecContext(
            coordinator=planner.coordinator,
            eval=EvalContext(
                settings=self._settings, session=ELSEWHERE, clock=ELSEWHERE, random=planner.instance.random
            ),
            work_memory=planner.instance.config.sql.work_memory,
        )
        self.context.session = ELSEWHERE

    def suits(self, catalog: CatalogSnapshot | None) -> bool:
        """Whether the plan is valid in this catalog. If so, the context switches to that catalog."""
        if catalog is None:
            return False
        if catalog.version != self._validated_version:
            if self._dependencies.broken_by(catalog):
                return False
            self._validated_version = catalog.version
            self._settings.catalog = self.context.eval.catalog = RoutedCatalog(catalog)
        return True

    def enter(self, request: RunPlan) -> Parameters:
        """Load the values of one execution into the context."""
        settings, times = self._settings, self.context.eval
        settings.transaction_us = times.transaction_us = request.transaction_us
        times.statement_us = request.statement_us
        settings.extra_float_digits, settings.bytea_output, settings.client_encoding = request.formats
        return Parameters(self.context, self._signature.decode(request.params))


class RoutedPlans:
    """Runs routed statements. Leaders call it under `run_or_decline`, and treat any exception as a decline."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._catalog = instance.catalog
        self._plans: LruCache[_RoutedPlan] = LruCache(instance.plans.size_max + instance.plans.copies_max // 2)
        """The plans by digest. The cache is large, because each tenant has its own plans and a miss declines a call."""
        self._planning: set[bytes] = set()

    def change(self, change: bytes | RoutedChange, draft: Draft) -> bytes | ChangeDeclined:
        """Compute the writes (`draft`) of a single-row autocommit change, and return the result for its session."""
        if isinstance(change, RoutedChange):
            self._check_catalog(change.position, change.position)
            return change.compute(draft)
        request = messages.decode(change)
        self._check_catalog(request.defined, request.position)
        if isinstance(request, AddRow):
            AtLeader(draft).add_row(request.vacant, request.writes)
            return b""
        plan = self._plan_of(request)
        if plan is None:
            return ChangeDeclined(UNKNOWN_PLAN)
        one_row = plan.executable.one_row
        assert isinstance(one_row, ChangeByKey), "no other change has a fingerprint"
        return change_in(draft, one_row, plan.route, plan.context, plan.enter(request))

    def query(self, query: bytes) -> QueryRows | ChangeDeclined:
        """Run a short query on the latest rows."""
        request = messages.decode(query)
        assert isinstance(request, RunPlan), "a query has a plan"
        self._check_catalog(request.defined, request.position)
        plan = self._plan_of(request)
        if plan is None:
            return ChangeDeclined(UNKNOWN_PLAN)
        short, counts = plan.executable.short_query, plan.context.usage.counts
        counts.clear()
        rows = None if short is None else short.try_rows(None, plan.context, plan.enter(request).params)
        hints = plan.context.hints.take_all()  # the session needs them, and each plan must not keep its own
        if not isinstance(rows, list):
            raise DeclinedError
        used = [(oid, one.scans, one.rows_read) for oid, one in counts.items()]
        return QueryRows(plan.route.encode_rows(rows, RESULT_BYTES_MAX), used, hints)

    def _check_catalog(self, defined: int, position: int) -> None:
        """Decline unless the sender has the same definitions as this process, and they are current (rule R9)."""
        catalog = self._catalog
        if not catalog.is_in_force() or position < catalog.defined or catalog.position < defined:
            raise DeclinedError

    def _plan_of(self, request: RunPlan) -> _RoutedPlan | None:
        digest: bytes = request.plan
        plan = self._plans.get(digest)
        if plan is not None and plan.suits(self._catalog.snapshot_of(plan.database_id)):
            return plan
        has_room = len(self._planning) < min(PLANNING_MAX, self._instance.plans.size_max)
        if request.text is not None and has_room and digest not in self._planning:
            self._planning.add(digest)
            _ = self._instance.tasks.spawn(self._plan_in_background(digest, request.text))
        return None

    async def _plan_in_background(self, digest: bytes, sent: PlanText) -> None:
        try:
            with suppress(DatabaseError, RecursionError):  # it uses a temporary table, or DDL intervened
                await run_preemptible(self._plan, digest, sent)
        finally:
            self._planning.remove(digest)

    def _plan(self, number: bytes, sent: PlanText) -> None:
        settings = Settings(sent.settings)
        planner = SessionState(self._instance, 0, settings.user, sent.database, b"", NO_ORIGIN, settings)
        request = Request(sent.text, sent.types, lifts=sent.lifts)
        prepared = with_outcomes(planner, prepare_shared(planner, request, partial(_parsed, sent.text)), sent.outcomes)
        executable = prepared.executable
        signature = None if executable is None else prepared.route().signature()
        if executable is not None and signature is not None and signature.number == number:
            self._plans.put(number, _RoutedPlan(planner, prepared, executable, signature))


def _parsed(text: str) -> Statement:
    return parse(text)[0]
