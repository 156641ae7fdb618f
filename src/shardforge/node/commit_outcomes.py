"""The outcome of a COMMIT whose leader was lost before it answered: the next one asks the shards' leaders."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from shardforge.errors import ConsensusError, DatabaseError
from shardforge.ids import NodeId, ShardId
from shardforge.node.calls import Calls, Method
from shardforge.ports import Clock
from shardforge.shard.host import Host
from shardforge.txn.store import Store

if TYPE_CHECKING:
    from shardforge.node.serving_term import ServingTerm

PATIENCE_NS: Final = 5_000_000_000
"""How long a client whose leader is lost may wait for another one to tell the outcome."""
RETRY_SECONDS: Final = 0.05
CLOCK_RATES: Final = 1.05
"""No node's monotonic clock runs so much faster than another's. Leases rest on the same."""


class Question(msgspec.Struct, frozen=True, array_like=True):
    """About one commit."""

    number: int
    term: int
    """The term of the catalog of the leader that was asked to commit."""


class Answer(msgspec.Struct, frozen=True, array_like=True):
    """Whether the commit is among those that were applied of late."""

    applied: bool
    complete_ns: int = 0
    """How far back that reaches. A commit that was sent earlier may have happened all the same."""


class Search(msgspec.Struct, frozen=True, array_like=True):
    """The leading node's question about one commit to a node that leads other shards."""

    number: int
    serving_term: int
    shards: list[ShardId]


IS_APPLIED: Final = Method("commit.is_applied", Question, Answer, seconds=2.0)
SEARCH: Final = Method("commit.search", Search, Answer, seconds=1.0)


class CommitOutcomes:
    """One node's questions and answers."""

    def __init__(self, host: Host, calls: Calls, clock: Clock, serving_term: Callable[[], ServingTerm | None]) -> None:
        """`serving_term` is this node's own, while it leads."""
        self._host = host
        self._calls = calls
        self._clock = clock
        self._serving_term = serving_term
        calls.answer(IS_APPLIED, self._on_asked)
        calls.answer(SEARCH, self._on_search)

    async def _on_asked(self, question: Question) -> Answer:
        """Raises DatabaseError while the commit may yet be applied, or a shard's leader does not answer."""
        if self._host.decisions.known(question.number):
            return Answer(applied=True)
        term = self._serving_term()
        if term is None or not isinstance(term.store, Store) or term.instance.catalog.term <= question.term:
            raise _cannot_tell()
        led: dict[NodeId, list[ShardId]] = {}
        for participant in term.store.participants:
            leader = self._host.node if participant.local else participant.replica.lead
            if leader is None or not participant.term:
                raise _cannot_tell()
            led.setdefault(leader, []).append(participant.replica.id)
        searches = (
            self._calls.to(node, SEARCH, Search(question.number, term.store.serving_term, shards))
            for node, shards in led.items()
        )
        found = await asyncio.gather(*searches, return_exceptions=True)
        answers = [answer for answer in found if isinstance(answer, Answer)]
        if any(answer.applied for answer in answers):
            return Answer(applied=True)
        if len(answers) < len(found):
            raise _cannot_tell()
        return Answer(applied=False, complete_ns=min(answer.complete_ns for answer in answers))

    async def _on_search(self, search: Search) -> Answer:
        """Once a leader term has begun in a replica, nothing of an earlier one is applied there (rule R6)."""
        decisions = self._host.decisions
        if decisions.known(search.number):
            return Answer(applied=True)
        replicas = map(self._host.find, search.shards)
        if any(one is None or one.installing or one.state.serving_term < search.serving_term for one in replicas):
            raise _cannot_tell()
        return Answer(applied=False, complete_ns=decisions.complete_ns())

    async def outcome(self, number: int, term: int, begun_ns: int) -> bool | None:
        """Whether a commit has happened that was sent at `begun_ns`, by the monotonic clock; None: nobody can tell."""
        clock = self._clock
        until_ns = clock.monotonic_ns() + PATIENCE_NS
        while clock.monotonic_ns() <= until_ns:
            with suppress(DatabaseError):
                answer = await self._calls.to_serving(IS_APPLIED, Question(number, term))
                # The clock is read behind the answer, so the time that it was under way counts against it.
                if answer.applied or answer.complete_ns > (clock.monotonic_ns() - begun_ns) * CLOCK_RATES:
                    return answer.applied
            await clock.sleep(RETRY_SECONDS)
        return None


def _cannot_tell() -> ConsensusError:
    return ConsensusError("this node cannot tell what became of the commit")
