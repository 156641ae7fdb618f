"""Lets a session count, inspect, cancel and terminate the other sessions in the cluster.

A *process id* identifies a session, as in PostgreSQL, and not a server process. `Backends` sends each request to the
server process that runs the session (its *home*), or to all of them. The functions below the class handle the requests.
"""

from __future__ import annotations

import asyncio
from typing import Final

from shardforge import unpatched
from shardforge.ids import TxnId, incarnation_of
from shardforge.rpc.calls import NOTHING
from shardforge.rpc.questions import Question
from shardforge.sql.session.cluster.activity import DOING, shown_query
from shardforge.sql.session.cluster.system_settings import RELOAD
from shardforge.sql.session.instance import Instance

ENDING_SECONDS: Final = 1.0
"""How long a process waits for sessions to end before it reports that they are using a database."""
AGAIN_SECONDS: Final = 0.1
"""Polling interval for the end of a session, used when a request to wait for it in its own process fails."""


class Backends:
    """Operations on the sessions of all processes, addressed by process id."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance

    async def identify(self, process_id: int) -> tuple[str, int] | None:
        """Return a session's user and the start time of its last statement, or None if there is no such session."""
        found = await _IDENTITY.ask_session_owner(self._instance, process_id, process_id)
        return found[0] if found else None

    async def interrupt(self, process_id: int, identity: tuple[str, int], *, terminate: bool) -> bool:
        """Cancel the statement that `identify` saw, or terminate its session. Returns False if the session is gone."""
        return bool(await _INTERRUPT.ask_session_owner(self._instance, process_id, (process_id, *identity, terminate)))

    async def has_ended(self, process_id: int, seconds: float) -> bool:
        """Wait up to `seconds` for a session to end, and return whether it did."""
        loop = asyncio.get_running_loop()
        end = loop.time() + seconds
        while await self.identify(process_id) is not None:
            if (left := end - loop.time()) <= 0:
                return False
            if not await _END.ask_session_owner(self._instance, process_id, (process_id, min(left, ENDING_SECONDS))):
                await unpatched.sleep(min(left, AGAIN_SECONDS))
        return True

    async def users_of(self, database: str) -> dict[int, str]:
        """Return the user of each session in a database, by process id."""
        found = await DOING.ask_all(self._instance, 0)
        return {one.pid: one.user for doing in found for one, _ in doing.sessions if one.database == database}

    async def statements_of(self, txns: list[TxnId]) -> list[tuple[int, int, str]]:
        """Return (transaction, process id, statement) for each of these transactions that is still open."""
        homes = dict.fromkeys(map(incarnation_of, txns))
        responses = await asyncio.gather(*(_STATEMENTS.ask_one(self._instance, home, list(txns)) for home in homes))
        return [one for found in responses for one in found or ()]

    async def blocking(self, process_id: int) -> list[int]:
        """Return the sessions that block this one: those that hold a lock that it wants, or are queued ahead of it.

        Any deadlock is resolved first, so that callers never observe one, just as on a single node.
        """
        instance = self._instance
        txn = await _WAITER.ask_session_owner(instance, process_id, process_id)
        blockers = [one for found in await _BLOCKERS.ask_all(instance, txn) for one in found] if txn else []
        if not txn or not blockers:
            return []
        if await _SEARCH.ask_session_owner(instance, process_id, txn):
            return await self.blocking(process_id)
        owners = {txn: pid for found in await _OWNERS.ask_all(instance, blockers) for txn, pid in found.items()}
        return sorted({-one if one < 0 else owners.get(one, 0) for one in blockers})  # 0 means that the session is gone

    async def count_of(self, user: str) -> int:
        """Return the number of sessions of a role."""
        return sum(await _OF_ROLE.ask_all(self._instance, user))

    async def count_in(self, database: str) -> int:
        """Return the number of sessions in a database."""
        return sum(await _OF_DATABASE.ask_all(self._instance, (database, 0, 0.0)))

    async def reload(self) -> bool:
        """Make every process reload its configuration, and return whether all of them succeeded."""
        return all(await RELOAD.ask_all(self._instance, None))

    async def inbox_usage(self) -> float:
        """Return the usage of the fullest notification inbox, from 0 to 1."""
        return max(await _USAGE.ask_all(self._instance, None))

    async def using(self, database: str, except_pid: int, seconds: float) -> int:
        """Return how many sessions other than `except_pid` still use a database after waiting up to `seconds`."""
        loop = asyncio.get_running_loop()
        end = loop.time() + seconds
        while True:
            timeout = min(end - loop.time(), ENDING_SECONDS)
            remaining = sum(await _OF_DATABASE.ask_all_live(self._instance, (database, except_pid, timeout)))
            if not remaining or loop.time() >= end:
                return remaining


async def _identity(instance: Instance, process_id: int) -> list[tuple[str, int]]:
    session = instance.node_sessions().get(process_id)
    return [] if session is None else [(instance.user_of(session), session.statement_us)]


async def _interrupt(instance: Instance, request: tuple[int, str, int, bool]) -> bool:
    process_id, user, statement_us, terminate = request
    session = instance.node_sessions().get(process_id)
    if session is None or instance.user_of(session) != user:
        return False
    if not terminate and session.statement_us != statement_us:  # a delayed request must not cancel a later statement
        return True
    return instance.interrupt_session(session, terminate)


async def _await_end(instance: Instance, question: tuple[int, float]) -> bool:
    process_id, seconds = question
    home = next((one for one in (instance, *instance.neighbours()) if process_id in one.sessions), None)
    if home is not None:
        await home.session_ended(seconds)
    return True


async def _statements(instance: Instance, txns: list[int]) -> list[tuple[int, int, str]]:
    owners = instance.transaction_owners()
    return [(txn, owners[txn], shown_query(instance.sessions[owners[txn]])) for txn in txns if txn in owners]


async def _waiter(instance: Instance, process_id: int) -> int:
    return waiting_transaction(instance, process_id)


def waiting_transaction(instance: Instance, process_id: int) -> int:
    """Return the session's transaction if it may be waiting for a lock, otherwise 0."""
    txn, search = instance.transaction_of(process_id), instance.deadlocks
    if txn is None:
        return 0
    return txn if instance.advisory.waits.of(txn) or (search is not None and search.waiting_processes(txn)) else 0


async def _blockers(instance: Instance, txn: int) -> list[int]:
    return [blocker for wait in instance.advisory.waits.of(TxnId(txn)) for blocker in wait.blockers()]


async def _search(instance: Instance, txn: int) -> bool:
    return instance.deadlocks is not None and await instance.deadlocks.search([TxnId(txn)])


async def _owners(instance: Instance, txns: list[int]) -> dict[int, int]:
    owners = instance.transaction_owners()
    return {txn: owners[txn] for txn in txns if txn in owners}


async def _usage(instance: Instance, _: None) -> float:
    return instance.channels.usage()


async def _count_role_sessions(instance: Instance, user: str) -> int:
    return sum(instance.user_of(session) == user for session in instance.sessions.values())


async def _count_database_sessions(instance: Instance, question: tuple[str, int, float]) -> int:
    database, but, seconds = question
    loop = asyncio.get_running_loop()
    end = loop.time() + seconds
    while True:
        others = [one for pid, one in instance.sessions.items() if pid != but and one.database == database]
        for session in others:
            if but and session.is_spare:  # the requesting session needs exclusive use of the database
                instance.interrupt_session(session, True)
        left = len(others)
        if not left or loop.time() >= end:
            return left
        await instance.session_ended(end - loop.time())


_IDENTITY: Final = Question("identity", int, list[tuple[str, int]], _identity)
_INTERRUPT: Final = Question("interrupt", tuple[int, str, int, bool], bool, _interrupt)
_WAITER: Final = Question("waiter", int, int, _waiter)
_BLOCKERS: Final = Question("blockers", int, list[int], _blockers)
_SEARCH: Final = Question("search", int, bool, _search)
_OWNERS: Final = Question("owners", list[int], dict[int, int], _owners)
_USAGE: Final = Question("usage", NOTHING, float, _usage)
_OF_ROLE: Final = Question("of_role", str, int, _count_role_sessions)
_OF_DATABASE: Final = Question("of_database", tuple[str, int, float], int, _count_database_sessions)
_END: Final = Question("end", tuple[int, float], bool, _await_end)
_STATEMENTS: Final = Question("queries", list[int], list[tuple[int, int, str]], _statements)
QUESTIONS: Final = (
    *(_IDENTITY, _INTERRUPT, _END, _WAITER, _BLOCKERS, _SEARCH, _OWNERS, _STATEMENTS),
    *(_USAGE, _OF_ROLE, _OF_DATABASE),
)
