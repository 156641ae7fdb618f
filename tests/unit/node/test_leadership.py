"""Leader terms follow leadership, and each one that began is ended, whatever is cancelled when."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, cast

import pytest

from shardforge.node import leadership
from shardforge.node.leadership import LeadershipWatcher
from shardforge.shard.host import Host
from tests.peers import until


class Leadership:
    """A host of which the test says whether it leads."""

    def __init__(self) -> None:
        self.leads_voting = False
        self.replaying = False
        self.meta_leads = False
        self.led_term = 0
        self.draws = 0
        self._listener: Callable[[Any], None] = lambda _replica: None

    def listen(self, listener: Callable[[Any], None]) -> None:
        self._listener = listener

    def listen_to_serving_terms(self, listener: Callable[[Any], None]) -> None:
        """None younger begins elsewhere."""

    @property
    def meta(self) -> Leadership:
        return self

    def find_meta(self) -> None:
        return None

    def draw_leaderships(self) -> None:
        """Count the attempt: nobody else has them."""
        self.draws += 1

    def become(self, *, leader: bool) -> None:
        self.leads_voting = self.meta_leads = leader
        self.led_term = int(leader)
        self._listener(None)

    def resign_where_damaged(self) -> None:
        """Nothing is."""


class Work:
    """A leader term that ends when the test lets it."""

    standby = False

    def __init__(self, host: Leadership) -> None:
        self._host = host
        self.may_end = asyncio.Event()
        self.may_end.set()
        self.ends = asyncio.Event()
        self.over = asyncio.Event()
        self.ended = 0

    @property
    def stands(self) -> bool:
        return self._host.meta_leads

    async def end(self) -> None:
        self.ends.set()
        await self.may_end.wait()
        self.ended += 1
        self.over.set()


class ServingTerms:
    """A `LeadershipWatcher` over a leadership, and the leader terms that it made."""

    def __init__(self) -> None:
        self.made: list[Work] = []
        self.began = asyncio.Event()
        self.began_once = asyncio.Event()
        self.host = Leadership()
        self.on_made: Callable[[], None] = lambda: None
        self.leading: LeadershipWatcher[Work] = LeadershipWatcher(
            cast("Host", self.host),
            self._begin,
            lambda _work: self.began.set(),
            self._ending,
            self._stand_by,
        )
        self.leading.start()

    async def _begin(self) -> Work:
        self.made.append(Work(self.host))
        self.began_once.set()
        self.on_made()
        return self.made[-1]

    async def _ending(self, work: Work) -> None:
        """Sessions end."""

    @staticmethod
    def _stand_by() -> Awaitable[Work] | None:
        return None


async def test_a_serving_term_ends_though_the_node_stops_in_the_midst_of_its_end() -> None:
    serving_terms = ServingTerms()
    serving_terms.host.become(leader=True)
    await serving_terms.began.wait()
    (work,) = serving_terms.made
    work.may_end.clear()
    serving_terms.host.become(leader=False)
    await work.ends.wait()
    stopping = asyncio.ensure_future(serving_terms.leading.stop())
    await asyncio.sleep(0)
    work.may_end.set()
    await stopping
    assert work.ended == 1


@pytest.mark.parametrize("change", ["deposed", "stopped"])
async def test_a_serving_term_that_had_begun_when_it_was_not_to_be_ends(change: str) -> None:
    """Leadership is lost, or the node stops, in the turn in which beginning ends."""

    serving_terms = ServingTerms()
    stopping: list[asyncio.Future[None]] = []

    def disturb() -> None:
        if change == "deposed":
            serving_terms.host.become(leader=False)
        else:
            stopping.append(asyncio.ensure_future(serving_terms.leading.stop()))

    serving_terms.on_made = disturb
    serving_terms.host.become(leader=True)
    async with asyncio.timeout(10):
        await serving_terms.began_once.wait()
        await serving_terms.made[0].over.wait()
        await asyncio.gather(*stopping)
        await serving_terms.leading.stop()
    assert [work.ended for work in serving_terms.made] == [1]


async def test_a_serving_term_begins_when_every_log_is_replayed_that_nobody_else_has(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(leadership, "DRAW_SECONDS", 0.0)
    monkeypatch.setattr(leadership, "PULL_SECONDS", 0.001)
    serving_terms = ServingTerms()
    serving_terms.host.replaying = True
    serving_terms.host.become(leader=True)
    serving_terms.host.leads_voting = False
    await until(lambda: serving_terms.host.draws >= 5 or bool(serving_terms.made))
    assert not serving_terms.made
    serving_terms.host.replaying = False
    async with asyncio.timeout(10):
        await serving_terms.began.wait()
        await serving_terms.leading.stop()
    assert [work.ended for work in serving_terms.made] == [1]


async def test_an_error_that_nobody_foresaw_is_told_and_the_next_attempt_serves(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(leadership, "RETRY_SECONDS", 0.0)
    serving_terms = ServingTerms()

    def fail() -> None:
        serving_terms.on_made = lambda: None
        raise ZeroDivisionError

    serving_terms.on_made = fail
    serving_terms.host.become(leader=True)
    async with asyncio.timeout(10):
        with pytest.raises(ZeroDivisionError):
            await serving_terms.leading.first_serving_term()
        await serving_terms.began.wait()
        await serving_terms.leading.stop()
