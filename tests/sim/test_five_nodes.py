"""Five nodes whose shards lie apart, with a writer at each: what the clients of the others feel of a lost node."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from itertools import pairwise
from unittest.mock import patch

import pytest

from shardforge.errors import DatabaseError
from shardforge.node.commit_outcomes import Answer, CommitOutcomes, Search
from shardforge.shard.remote.asker import Asker
from shardforge.sim.cluster import SimNode
from shardforge.sim.faults import Faults
from shardforge.sim.run import play
from shardforge.sim.world import World
from tests.sim.seeds import TRIES

ROWS = 12
SEEDS = range(19, 22)


class Writer:
    """Adds one to each of its rows, again and again."""

    def __init__(self, node: SimNode) -> None:
        self.node = node
        self.commits: list[float] = []
        self.errors: list[str] = []
        self.stops = False
        self.task = asyncio.create_task(self._write())

    async def _write(self) -> None:
        driver = self.node.connect()
        await driver.log_in()
        while not (self.stops or driver.is_closing()):
            try:
                await driver.execute(f"UPDATE t SET n = n + 1 WHERE id / {ROWS} = {self.node.id}")
            except DatabaseError as error:
                self.errors.append(error.sqlstate)
            else:
                self.commits.append(now())
            await asyncio.sleep(0.02)

    @property
    def longest_pause(self) -> float:
        return max(later - earlier for earlier, later in pairwise([*self.commits, now()]))


def now() -> float:
    return asyncio.get_running_loop().time()


class Five:
    def __init__(self, seed: int) -> None:
        self.world = World(seed)
        self.nodes = [SimNode(self.world, number, 5) for number in range(1, 6)]
        self.writers: list[Writer] = []

    @property
    def leading(self) -> SimNode:
        [node] = [node for node in self.nodes if node.running and node.serves and not self.world.paused(node.id)]
        return node

    @property
    def other_leaders(self) -> list[SimNode]:
        """The nodes that lead shards, besides the leading one."""
        shards = self.leading.controller.shards()
        return [node for node in self.nodes if not node.serves and any(one.leader == node.id for one in shards)]

    async def ask(self, sql: str) -> list:
        session = self.leading.session()
        try:
            return (await session.execute(sql))[0]
        finally:
            await session.close()

    async def begin(self) -> None:
        for node in self.nodes:
            node.start()
        await asyncio.sleep(3)
        await self.ask("CREATE TABLE t (id int PRIMARY KEY, n int)")
        await self.ask(f"INSERT INTO t SELECT generate_series({ROWS}, {6 * ROWS - 1}), 0")
        await Faults(self.world, self.nodes, ("split",)).run(5)
        while not self.other_leaders:
            await Faults(self.world, self.nodes, ("move",)).run(3)
            await asyncio.sleep(2)
        self.writers = [Writer(node) for node in self.nodes]
        await asyncio.sleep(0.5 + self.world.random.random() / 10)

    async def end(self) -> None:
        for writer in self.writers:
            writer.task.cancel()
        for node in self.nodes:
            self.world.resume(node.id)
            if node.running:
                await node.crash()

    async def survivors(self, *lost: SimNode) -> list[Writer]:
        """The writers of the other nodes, some seconds later. Each has had exactly the commits that it was told of."""
        await asyncio.sleep(2.5)
        others = [writer for writer in self.writers if writer.node not in lost]
        for writer in others:
            writer.stops = True
        await asyncio.wait([writer.task for writer in others], timeout=10)
        for writer in others:
            [[count]] = await self.ask(f"SELECT DISTINCT n FROM t WHERE id / {ROWS} = {writer.node.id}")
            assert count == len(writer.commits), writer.errors
        return others


def on_five(seed: int, scene: Callable[[Five], Awaitable[None]]) -> None:
    async def whole() -> None:
        five = Five(seed)
        try:
            await five.begin()
            await scene(five)
        finally:
            await five.end()

    assert not play(seed, whole)


@pytest.mark.parametrize("leads", [True, False])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_silent_node_stops_writes_for_two_seconds_at_most(seed: int, leads: bool) -> None:
    async def scene(five: Five) -> None:
        silent = five.leading if leads else five.other_leaders[0]
        five.world.pause(silent.id)
        for writer in await five.survivors(silent):
            assert writer.longest_pause < 2, writer.errors

    on_five(seed, scene)


@pytest.mark.parametrize("seed", SEEDS)
def test_the_outcome_of_a_commit_is_known_after_the_loss_of_the_leading_node(seed: int) -> None:
    async def scene(five: Five) -> None:
        lost = five.leading
        await lost.crash()
        assert [error for writer in await five.survivors(lost) for error in writer.errors] == []

    on_five(seed, scene)


def test_the_meta_shard_bears_the_loss_of_two_nodes() -> None:
    async def scene(five: Five) -> None:
        for node in (five.leading, five.other_leaders[0]):
            await node.crash()
        await asyncio.sleep(2.5)
        assert five.leading.host.meta.members.voters == (1, 2, 3, 4, 5)

    on_five(0, scene)


# ---- broken builds -----------------------------------------------------------------------------------


@pytest.mark.interpreted
def test_a_build_that_waits_for_a_replaced_leader_is_noticed() -> None:
    with patch.object(Asker, "_look", lambda _: None), pytest.raises(AssertionError):
        test_a_silent_node_stops_writes_for_two_seconds_at_most(SEEDS[0], leads=False)


async def _nothing_found(_outcomes: CommitOutcomes, _search: Search) -> Answer:
    return Answer(applied=False, complete_ns=1 << 62)


@pytest.mark.interpreted
def test_a_build_that_asks_no_other_leader_for_a_commit_is_noticed() -> None:
    def noticed(seed: int) -> bool:
        try:
            test_the_outcome_of_a_commit_is_known_after_the_loss_of_the_leading_node(seed)
        except AssertionError:
            print(f"noticed by seed {seed}")
            return True
        return False

    with patch.object(CommitOutcomes, "_on_search", _nothing_found):
        assert any(map(noticed, range(SEEDS[0], SEEDS[0] + TRIES)))
