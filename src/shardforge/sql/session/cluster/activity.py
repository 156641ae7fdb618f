"""Collects one process's rows for pg_stat_activity and for the progress and replication views.

A session that reads one of those views sends a `Question` (a request) to every process, and combines the responses. The
private coroutines here are the handlers.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from shardforge.ids import NodeId
from shardforge.rpc.calls import NOTHING
from shardforge.rpc.questions import Question
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.progress import CopyProgress, IndexProgress
from shardforge.sql.catalog.relations import Activity, Details
from shardforge.sql.catalog.replication.positions import Receiving
from shardforge.sql.catalog.replication.slots import Sending
from shardforge.sql.parse.lexemes import without_comments
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.process import UNIX_EPOCH_TO_2000_US, Process
from shardforge.telemetry.counters import LATENCY_BOUNDS, Sample
from shardforge.versions import ClusterVersion

QUERY_CHARACTERS_MAX: Final = 64 * 1024
"""Maximum length of the statement text that is sent to other processes."""

_BUCKETS_OF_0_6: Final = 17
"""The number of latency buckets in release 0.6.0, whose histogram ends at ten seconds."""
_SUBSCRIPTION: Final = re.compile("subscription", re.IGNORECASE)
_SOURCE: Final = re.compile(r"\b(?:create|alter)\s+subscription\b.*?\bconnection\b", re.IGNORECASE | re.DOTALL)


def shown_query(session: Process, characters_max: int | None = QUERY_CHARACTERS_MAX) -> str:
    """Return a session's statement for display.

    The text is cut off before a subscription's connection string, which may contain a password.
    """
    query = session.query[:characters_max]
    if _SUBSCRIPTION.search(query) is None:
        return query
    found = _SOURCE.search(query) or _SOURCE.search(without_comments(query))
    return query if found is None else found.string[: found.end()] + " ..."


class Doing(NamedTuple):
    """One process's response for pg_stat_activity: its sessions, and the waits for its locks from any process."""

    sessions: list[tuple[Activity, int | None]]
    """Each session with its transaction id."""
    waits: dict[int, str]
    """The kind of lock that each transaction waits for."""


class Progressing(NamedTuple):
    """The progress of one process's long-running statements, each with its session's process id and user."""

    copies: list[tuple[int, str, CopyProgress]]
    builds: list[tuple[int, str, IndexProgress]]


def _number(session: Process) -> int:
    """Return the number of the session's transaction, or 0 if none has been allocated."""
    return 0 if session.open_transaction is None else session.open_transaction.number


def _activity(session: Process, user: str, txn: int | None, characters_max: int | None) -> Activity:
    is_open = session.in_block or session.open_transaction is not None or txn is not None
    is_active, cipher = session.state == "active", session.origin.cipher
    return Activity(
        pid=session.process_id,
        database=session.database,
        user=user,
        application_name=session.settings.show("application_name"),
        client_addr=session.origin.host or None,
        client_port=session.origin.port or None,
        state="idle in transaction (aborted)" if session.status == "E" and not is_active else session.state,
        query=shown_query(session, characters_max),
        backend_start=session.started_us - UNIX_EPOCH_TO_2000_US,
        xact_start=session.transaction_us - UNIX_EPOCH_TO_2000_US if is_open or is_active else None,
        query_start=session.statement_us - UNIX_EPOCH_TO_2000_US,
        state_change=session.state_us - UNIX_EPOCH_TO_2000_US,
        number=_number(session) if is_open else None,
        ssl=session.origin.tls,
        ssl_version=None if cipher is None else cipher[1],
        ssl_cipher=None if cipher is None else cipher[0],
    )


async def _doing(instance: Instance, requester_pid: int) -> Doing:
    limit = None if requester_pid in instance.sessions else QUERY_CHARACTERS_MAX
    sessions: list[tuple[Activity, int | None]] = []
    for pid, one in each(list(instance.node_sessions().items())):
        txn = instance.transaction_of(pid)
        sessions.append((_activity(one, instance.user_of(one), txn, limit), txn))
    return Doing(sessions, {wait.txn: wait.kind for wait in instance.advisory.waits.numbered.values()})


async def _progressing(instance: Instance, _: None) -> Progressing:
    sessions = instance.sessions
    running = instance.catalog.progress.items()
    found = [(pid, instance.user_of(sessions[pid]), one) for pid, one in running if pid in sessions]
    if instance.vectors is not None:
        found += [(0, "", one) for one in instance.vectors.progress()]  # these builds have no session
    return Progressing(
        [(pid, user, one) for pid, user, one in found if isinstance(one, CopyProgress)],
        [(pid, user, one) for pid, user, one in found if isinstance(one, IndexProgress)],
    )


async def _details(instance: Instance, _: None) -> dict[int, Details]:
    found = {}
    for pid, one in each(list(instance.node_sessions().items())):
        transaction, cipher = one.open_transaction, one.origin.cipher
        holds_snapshot = one.state == "active" or (transaction is not None and bool(transaction.snapshot))
        found[pid] = Details(_number(one) if holds_snapshot else None, None if cipher is None else cipher[2])
    return found


async def samples_of_others(instance: Instance, after: int) -> dict[NodeId, list[Sample]]:
    """Return the counter samples that the other processes took after the given time."""
    if instance.membership is None or instance.membership.calls.are_understood(_RECENT_SAMPLES.method):
        return await _RECENT_SAMPLES.ask_nodes(instance, after)
    found, buckets = await _SAMPLES.ask_nodes(instance, None), len(LATENCY_BOUNDS) + 1
    return {node: [_with_buckets(one, buckets) for one in hour if one.moment > after] for node, hour in found.items()}


async def _recent_samples(instance: Instance, after: int) -> list[Sample]:
    return [one for one in instance.telemetry.samples if one.moment > after]


async def _samples(instance: Instance, _: None) -> list[Sample]:
    return [_with_buckets(one, _BUCKETS_OF_0_6) for one in each(list(instance.telemetry.samples))]


def _with_buckets(sample: Sample, count: int) -> Sample:
    latencies = [*sample.latencies, *[0] * count]
    return sample._replace(latencies=[*latencies[: count - 1], sum(latencies[count - 1 :])])


async def _sending(instance: Instance, _: None) -> list[Sending]:
    return [one for session in instance.sessions.values() for one in session.sending.values()]


async def _receiving(instance: Instance, _: None) -> list[Receiving]:
    return list(instance.receiving.values())


_SAMPLES: Final = Question("samples", NOTHING, list[Sample], _samples)
_RECENT_SAMPLES: Final = Question("recent_samples", int, list[Sample], _recent_samples, ClusterVersion.V0_7)
DOING: Final = Question("doing", int, Doing, _doing)
PROGRESSING: Final = Question("progressing", NOTHING, Progressing, _progressing)
DETAILS: Final = Question("details", NOTHING, dict[int, Details], _details)
SENDING: Final = Question("sending", NOTHING, list[Sending], _sending)
RECEIVING: Final = Question("receiving", NOTHING, list[Receiving], _receiving)
QUESTIONS: Final = (DOING, DETAILS, PROGRESSING, _SAMPLES, _RECENT_SAMPLES, SENDING, RECEIVING)
