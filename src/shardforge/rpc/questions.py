"""Questions about sessions that are put to all processes, for pg_stat_activity, pg_locks and their like.

Nothing is collected beforehand. A process that does not answer in time is left out, so that a view works while the
cluster is in trouble.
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
        """None if it is on no roster, and so has nobody else to ask."""
        ...

    @property
    def sessions(self) -> Container[int]:
        """The process ids of its sessions."""
        ...


class Question[S: Respondent, A, R]:
    """A method with the function by which each instance answers it."""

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
        """Let an instance answer other processes."""
        membership.calls.answer(self.method, lambda _sender, argument: preemptible(self._answer(instance, argument)))

    async def ask_all(self, instance: S, argument: A) -> list[R]:
        """The answers of all processes, beginning with this one."""
        others = await self.ask_others(instance, argument)
        return [await self._answer(instance, argument), *others]

    async def ask_living(self, instance: S, argument: A) -> list[R]:
        """As `ask_all`, but a silent process is waited for until it is dead."""
        membership = instance.membership
        others = {} if membership is None else await membership.calls.everywhere(self.method, argument)
        return [await self._answer(instance, argument), *others.values()]

    async def ask_others(self, instance: S, argument: A) -> list[R]:
        """The answers of the other processes; none while some of them may not know the question."""
        membership = instance.membership
        if membership is None:
            return []
        return list((await membership.calls.gather(self.method, argument)).values())

    async def ask_nodes(self, instance: S, argument: A) -> dict[NodeId, R]:
        """As `ask_others`, with the node of each answer."""
        membership = instance.membership
        if membership is None:
            return {}
        nodes = dict(membership.roster)
        return {nodes[one]: answer for one, answer in (await membership.calls.gather(self.method, argument)).items()}

    async def ask_home(self, instance: S, process_id: int, argument: A) -> R | None:
        """The answer of a session's process; None if there is no such process, or it does not answer."""
        membership = instance.membership
        if membership is None or process_id in instance.sessions:
            return await self._answer(instance, argument)
        incarnation = next((one for one, node in membership.roster.items() if node == node_of_session(process_id)), 0)
        return await self.ask_one(instance, incarnation, argument)

    async def ask_one(self, instance: S, incarnation: int, argument: A) -> R | None:
        """The answer of one process; None if it has gone, does not answer, or may not know the question."""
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
