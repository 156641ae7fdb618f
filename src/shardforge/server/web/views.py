"""Implements the web console's views and actions, limited to what the user's role may see and do in SQL.

A *view* is the JSON data that the console displays, not an SQL view. `site` calls `Views` with a `Visitor`, the
authenticated sender of the request. Work that needs SQL runs in a session of its own, and is cancelled after
`WORK_SECONDS_MAX`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from shardforge.backup.cluster import backups_in
from shardforge.cluster.status import for_anybody, without_row_keys
from shardforge.errors import DatabaseError, QueryError
from shardforge.ids import NodeId
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.metering import metered
from shardforge.scheduler.yielding import preemptible, run_preemptible
from shardforge.server.calls import Call
from shardforge.server.grpc.gateway import Cluster
from shardforge.server.sessions import Sessions
from shardforge.server.web.ranking import Selection, ranked
from shardforge.server.web.rates import Readings, series
from shardforge.server.web.visitors import Visitor
from shardforge.sql.plan.explain import HINT, Audience
from shardforge.sql.session.cluster.activity import samples_of_others
from shardforge.sql.session.cluster.statements import Statements
from shardforge.sql.session.commands.explain import plan_of_example
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.process import UNIX_EPOCH_TO_2000_US
from shardforge.sql.session.session import Session
from shardforge.sql.session.settings.values import Settings
from shardforge.telemetry.counters import SAMPLE_SECONDS
from shardforge.telemetry.statement_metrics import Example, Identity, StatementStats
from shardforge.txn.store import Store

Json = dict[str, Any]

TEXT_SHOWN: Final = 4000
TENANTS_SHOWN: Final = 10
WORK_SECONDS_MAX: Final = 15.0
_NO_EXAMPLE: Final = (
    "There is no plan: this kind of statement has none, it uses a temporary table, its text was too long to keep,"
    " or it ran on a node that is currently unreachable."
)
_RESERVED: Final = ("program", "caches")
"""The memory consumers that report their fixed allowance instead of their actual usage."""
_SETTINGS: Final = {"application_name": "console", "search_path": "pg_catalog"}


class Signal(msgspec.Struct, frozen=True):
    """A request to cancel the statement that a session started at `began`, or to terminate the session."""

    pid: int
    began: int
    terminate: bool = False


class Members(NamedTuple):
    """The cluster's nodes, as known to the node that serves the console."""

    own: NodeId
    others: Collection[NodeId]


class Views:
    """Handles the console's requests."""

    def __init__(self, sessions: Sessions, cluster: Cluster, members: Callable[[], Members]) -> None:
        self._sessions = sessions
        self._cluster = cluster
        self._members = members
        self._readings = Readings()

    async def with_missing[T](self, visitor: Visitor, view: Awaitable[T]) -> tuple[T, list[NodeId]]:
        """Await `view`, which collects data from all processes. Return its result, and the nodes that may be missing.

        A node may be missing from the result if it left a call unanswered meanwhile, or if it was not on the roster
        (the list of live processes) both before and after.
        """
        membership = visitor.instance.membership
        if membership is None:
            return await view, sorted(self._members().others)
        before, asked = membership.calls.unanswered.copy(), set(membership.roster.values())
        found = await view
        answered = asked.intersection(membership.roster.values()).difference(membership.calls.unanswered - before)
        return found, sorted(set(self._members().others) - answered)

    async def overview(self, visitor: Visitor) -> Json:
        """Return the cluster's status document, redacted for the user's role, plus this process's memory usage.

        The status document includes the cluster's recent events.
        """
        status = (without_row_keys if visitor.role.superuser else for_anybody)(await self._cluster.status())
        budget = visitor.instance.budget
        used = budget.usage()
        reserved = {name: used.pop(name) for name in _RESERVED if name in used}
        memory = {"limit": budget.limit, "reserved": reserved, "used": used}
        here = {"node": self._members().own, "now_us": self._sessions.clock.wall_us(), "memory": memory}
        return status | here | {"user": visitor.role.name}

    async def rates(self, visitor: Visitor) -> Json:
        """Return the rates of the last hour, and the time of this process's first sample."""
        answering = await self.collect_readings(visitor.instance)
        own = list(visitor.instance.telemetry.samples)
        found = await run_preemptible(series, self._readings.with_own(own, answering))
        return {**found, "own_since": own[0].moment * SAMPLE_SECONDS if own else None}

    async def collect_readings(self, instance: Instance) -> Collection[NodeId]:
        """Fetch new samples from the other processes, and return the nodes that responded."""
        live_nodes = () if instance.membership is None else instance.membership.roster.values()
        after = self._readings.known_until(set(live_nodes).intersection(self._members().others))
        arrived = await samples_of_others(instance, after)
        self._readings.add(arrived, instance.clock.wall_us() // (SAMPLE_SECONDS * 10**6))
        return arrived.keys()

    async def statements(self, visitor: Visitor, chosen: Selection) -> list[Json]:
        """Return the most expensive statements that match the selection."""
        statements = Statements(visitor.instance)
        counted, works, misses = await asyncio.gather(
            self._run_as(visitor, _watched_statements), statements.work(chosen.minutes), statements.misses()
        )
        return [
            {
                "identity": [*one.identity[:2], str(one.identity.query_id)],
                "text": one.text[:TEXT_SHOWN],
                "calls": work.calls,
                "rows": work.rows,
                "keys_per_row": work.keys_per_row,
                "total_ms": 1000 * work.seconds,
                "mean_ms": 1000 * work.seconds / work.calls,
                "share": share,
                "counted_since_us": counted.reset_us,
                "planned": dict(misses.get(one.identity, {})),
            }
            for one, work, share in await run_preemptible(ranked, counted.statements, works, chosen)
        ]

    async def plan(self, visitor: Visitor, which: Identity) -> Json:
        """Return the plan that a statement would get now, and the indexes that would help it. Nothing is executed.

        The statement's constants may be private, so the plan omits them. A planning error's message, or a suggested
        index on a JSON key, could still reveal a constant. Those two are shown only to superusers and to the role that
        ran the statement.
        """
        watched = await self._run_as(visitor, _watched_statements)
        role = visitor.instance.catalog.role_named(which.user)
        if role is None or all(one.identity != which for one in watched.statements):
            raise QueryError("this statement is no longer tracked", "42704")
        example = await Statements(visitor.instance).example(which)
        if example is None:
            return {"plan": [_NO_EXAMPLE], "indexes": []}
        # Plan as the statement's own role, because its privileges and policies affect the plan.
        settings = {
            **example.settings,
            "session_authorization": role.name,
            "is_superuser": "on" if role.superuser else "off",
            "default_transaction_read_only": "on",
            **self._sessions.audit.settings_of(role.name, which.database),
        }
        begin = partial(Session, visitor.instance, user=role.name, database=which.database, settings=Settings(settings))
        is_owner = visitor.role.superuser or visitor.role.id == role.id
        lines = await self._in_session(begin, partial(_plan, example, is_owner=is_owner))
        hints = {line.lstrip().removeprefix(HINT) for line in lines if line.lstrip().startswith(HINT)}
        return {"plan": lines, "indexes": sorted(hints)}

    async def sessions(self, visitor: Visitor) -> list[Json]:
        """Return the sessions of the cluster, and the sessions that each one waits for."""
        return await self._run_as(visitor, _sessions)

    async def signal(self, visitor: Visitor, signal: Signal) -> Json:
        """Cancel a statement or terminate a session, unless it has started another statement since the user saw it."""

        async def send(session: Session) -> Json:
            seen = await session.backends.identify(signal.pid) if 0 < signal.pid < 2**31 else None
            if seen is None or seen[1] != signal.began:
                raise QueryError("that statement has ended meanwhile", "55000")
            function = "pg_terminate_backend" if signal.terminate else "pg_cancel_backend"
            rows, _ = await session.execute(f"SELECT pg_catalog.{function}($1)", [signal.pid])
            return {"done": rows[0][0]}

        return await self._run_as(visitor, send)

    async def backups(self, visitor: Visitor) -> list[Json]:
        """Return the times of the last backups to each destination that the cluster still has a record of."""
        store = visitor.instance.store
        if not visitor.role.superuser:
            raise QueryError("only superusers see backups", "42501")
        if not isinstance(store, Store):
            raise QueryError("this node cannot reach a majority", "57P03")
        return [one._asdict() for one in backups_in(await store.protected_timestamps.rows(), store.oracle.timeline)]

    async def tenants(self, visitor: Visitor) -> Json:
        """Return the busiest and the largest tenants. Their values are row data of any database, whatever its policies.

        This is the operator's command `tenant top`, and is audited like it.
        """
        if not visitor.role.superuser:
            raise QueryError("only superusers see tenants", "42501")
        command, user = "tenant.top", visitor.role.name
        work = partial(self._cluster.operate, command, msgspec.msgpack.encode(TENANTS_SHOWN))
        answer = await self._sessions.audit.operation(command, visitor.attempt.origin, user, {}, work)
        return {**msgspec.msgpack.decode(answer), "now_us": self._sessions.clock.wall_us()}

    async def _run_as[T](self, visitor: Visitor, work: Callable[[Session], Awaitable[T]]) -> T:
        begin = partial(self._sessions.begin, visitor.instance, visitor.role, visitor.attempt, _SETTINGS)
        return await self._in_session(begin, work)

    async def _in_session[T](self, begin: Callable[[], Session], work: Callable[[Session], Awaitable[T]]) -> T:
        async def run() -> T:
            session = begin()
            call, late = Call(self._sessions, session), QueryError("the cluster has not answered in time", "57014")
            timer = asyncio.get_running_loop().call_later(WORK_SECONDS_MAX, call.interrupt, late)

            async def end() -> None:
                timer.cancel()
                call.settle()
                await followed_by(session.close(), ended)

            async def ended() -> None:
                call.end()

            try:
                return await followed_by(metered(preemptible(_awaited(work(session)))), end)
            except asyncio.CancelledError:
                if call.reason is None:
                    raise
                raise call.reason from None

        # Use a separate task. An interrupted `Call` cancels the task that created it, which must not be the task
        # that serves the HTTP connection.
        return await asyncio.create_task(run())  # noqa: TID251


async def _awaited[T](work: Awaitable[T]) -> T:
    return await work


async def _watched_statements(session: Session) -> StatementStats:
    counted = await session.statements.counted(session.may_watch)
    return counted._replace(statements=[one for one in counted.statements if one.identity.query_id])


async def _plan(example: Example, session: Session, *, is_owner: bool) -> list[str]:
    audience = Audience(session.catalog, sees_constants=False, sees_constants_in_hints=is_owner)
    try:
        return plan_of_example(session, example, audience)
    except DatabaseError as error:
        reason = error.message if is_owner else f"SQLSTATE {error.sqlstate}"
        return [f"This statement cannot be planned now, or not outside its session: {reason}"]


def _age_seconds(timestamp: int, now_us: int) -> float:
    """Return the seconds since an SQL timestamp."""
    return max(0.0, (now_us - UNIX_EPOCH_TO_2000_US - timestamp) / 1e6)


async def _sessions(session: Session) -> list[Json]:
    now_us, found = session.instance.clock.wall_us(), []
    for one in list(session.virtual_context().activity()):
        if one.pid == session.process_id or one.query_start is None:  # skip the console's own session, and hidden ones
            continue
        found.append(
            {
                "pid": one.pid,
                "user": one.user,
                "database": one.database,
                "application": one.application_name[:TEXT_SHOWN],
                "client": one.client_addr,
                "state": one.state,
                "text": one.query[:TEXT_SHOWN],
                "began": one.query_start + UNIX_EPOCH_TO_2000_US,
                "seconds": _age_seconds(one.query_start, now_us),
                "transaction_seconds": None if one.xact_start is None else _age_seconds(one.xact_start, now_us),
                "waits_for": await session.backends.blocking(one.pid) if one.awaited_lock else [],
            }
        )
    return found
