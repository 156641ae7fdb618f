"""Questions about sessions that are put to all processes, for pg_stat_activity, pg_locks and their like.

Nothing is collected beforehand. A process that does not answer in time is left out, so that a view works while the
cluster is in trouble.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Final, Generic, TypeVar

from shardforge.errors import ConsensusError, NetworkError
from shardforge.ids import node_of_session
from shardforge.rpc.calls import Method
from shardforge.scheduler.yielding import preemptible
from shardforge.sql.session.instance import Instance
from shardforge.txn.membership import Membership
from shardforge.versions import OLDEST, ClusterVersion

A = TypeVar("A")
R = TypeVar("R")

ANSWER_SECONDS: Final = 2.0


class Question(Generic[A, R]):
    """A method with the function by which each instance answers it."""

    def __init__(
        self,
        name: str,
        takes: type[A],
        gives: type[R],
        answer: Callable[[Instance, A], Coroutine[Any, Any, R]],
        since: ClusterVersion = OLDEST,
    ) -> None:
        self.method = Method(f"session.{name}", takes, gives, ANSWER_SECONDS, since=since)
        self._answer = answer

    def serve(self, instance: Instance, membership: Membership) -> None:
        """Let an instance answer other processes."""
        membership.answer(self.method, lambda _sender, argument: preemptible(self._answer(instance, argument)))

    async def ask_all(self, instance: Instance, argument: A) -> list[R]:
        """The answers of all processes, beginning with this one."""
        others = await self.ask_others(instance, argument)
        return [await self._answer(instance, argument), *others]

    async def ask_living(self, instance: Instance, argument: A) -> list[R]:
        """As `ask_all`, but a silent process is waited for until it is dead."""
        membership = instance.membership
        others = {} if membership is None else await membership.everywhere(self.method, argument)
        return [await self._answer(instance, argument), *others.values()]

    async def ask_others(self, instance: Instance, argument: A) -> list[R]:
        """The answers of the other processes; none while some of them may not know the question."""
        membership = instance.membership
        if membership is None or not instance.store.coordinator.client.host.gate.allows(self.method.since):
            return []
        return list((await membership.gather(self.method, argument)).values())

    async def ask_home(self, instance: Instance, process_id: int, argument: A) -> R | None:
        """The answer of a session's process; None if there is no such process, or it does not answer."""
        membership = instance.membership
        if membership is None or process_id in instance.sessions:
            return await self._answer(instance, argument)
        start = next((start for start, node in membership.roster.items() if node == node_of_session(process_id)), 0)
        try:
            answer = await membership.call(start, self.method, argument)
        except (NetworkError, ConsensusError):
            return None
        return answer
