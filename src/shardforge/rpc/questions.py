"""Queries all processes about their sessions, for views such as pg_stat_activity and pg_locks.

A "question" is such a scatter-gather call. The data is collected on demand. A process that does not respond in time is
omitted, so the views keep working while the cluster is degraded.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Coroutine
from typing import Any, Final, Protocol

from shardforge.errors import ConsensusError, NetworkError
from shardforge.ids import NodeId, node_of_session
from shardforge.rpc.calls import Method
from shardforge.rpc.processes import Process
from shardforge.scheduler.yielding import preemptible
from shardforge.versions import OLDEST, ClusterVersion

ANSWER_SECONDS: Final = 2.0


class Respondent(Protocol):
    """The owner of a process's sessions."""

    @property
    def membership(self) -> Process | None:
        """The process's entry on the roster of live processes. None if it has no entry, and so no peers to query."""
        ...

    @property
    def sessions(self) -> Container[int]:
        """The process ids of its sessions."""
        ...


class Question[S: Respondent, A, R]:
    """An RPC method together with the function that handles it on every instance."""

    def __init__(
        self,
        name: str,
        takes: type[A],
        gives: type[R],
        answer: Callable[[S, A], Coroutine[Any, Any, R]],
        since: ClusterVersion = OLDEST,
    ) -> None:
        self.method = Method(f"session.{name}", takes, gives, ANSWER_SECONDS, since=since)
        self._answer = answer

    def serve(self, instance: S, membership: Process) -> None:
        """Register an instance to handle this question for other processes."""
        membership.calls.answer(self.method, lambda _sender, argument: preemptible(self._answer(instance, argument)))

    async def ask_all(self, instance: S, argument: A) -> list[R]:
        """Return the responses of all processes, this one first."""
        others = await self.ask_others(instance, argument)
        return [await self._answer(instance, argument), *others]

    async def ask_all_live(self, instance: S, argument: A) -> list[R]:
        """Like `ask_all`, but wait for an unresponsive process until it is declared dead."""
        membership = instance.membership
        others = {} if membership is None else await membership.calls.everywhere(self.method, argument)
        return [await self._answer(instance, argument), *others.values()]

    async def ask_others(self, instance: S, argument: A) -> list[R]:
        """Return the responses of the other processes.

        The list is empty if some of them may not support the question.
        """
        membership = instance.membership
        if membership is None:
            return []
        return list((await membership.calls.gather(self.method, argument)).values())

    async def ask_nodes(self, instance: S, argument: A) -> dict[NodeId, R]:
        """Like `ask_others`, but keyed by node."""
        membership = instance.membership
        if membership is None:
            return {}
        nodes = dict(membership.roster)
        return {nodes[one]: answer for one, answer in (await membership.calls.gather(self.method, argument)).items()}

    async def ask_session_owner(self, instance: S, process_id: int, argument: A) -> R | None:
        """Query the process that owns a session. Returns None if that process is gone or does not respond."""
        membership = instance.membership
        if membership is None or process_id in instance.sessions:
            return await self._answer(instance, argument)
        incarnation = next((one for one, node in membership.roster.items() if node == node_of_session(process_id)), 0)
        return await self.ask_one(instance, incarnation, argument)

    async def ask_one(self, instance: S, incarnation: int, argument: A) -> R | None:
        """Query one process. Returns None if it has ended, does not respond, or may not support the question."""
        membership = instance.membership
        if membership is None or incarnation == membership.incarnation:
            return await self._answer(instance, argument)
        if not membership.calls.are_understood(self.method):
            return None
        try:
            answer = await membership.calls.to_process(incarnation, self.method, argument)
        except NetworkError, ConsensusError:
            return None
        return answer
