"""Each guard against a stale read of a copy (rule R10), and the scene in which a client notices a build without it."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest

from shardforge.shard.client.client import LOCATE
from shardforge.shard.copies.boards import Page
from shardforge.shard.copies.copy import Copy
from shardforge.shard.copies.mirror import LeaderMirror, Mirror
from shardforge.shard.copies.pending_keys import KEYS_MAX, PendingKeys
from shardforge.shard.host.lease import Lease
from shardforge.shard.locks.pending import Pending
from shardforge.shard.sharing import loans
from shardforge.shard.sharing.read_indexes import READ_INDEX
from shardforge.shard.sharing.rounds import Rounds
from shardforge.shard.sharing.snapshots import SNAPSHOT as PASSED_ON
from shardforge.sim.network import RAFT
from shardforge.storage.recent_versions import RecentVersions
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.spans import SpanScan
from tests.sim.copies.stage import ADD, BY_KEY, SCAN, SNAPSHOT, TABLE, Stage, play
from tests.sim.mutation import mutated
from tests.sim.scenes import SceneClient, until


async def answers_soon(client: SceneClient, query: str, seconds: float = 0.5) -> list[object]:
    """The query's value, if it comes in time."""
    try:
        return [await asyncio.wait_for(client.value(query), seconds)]
    except TimeoutError:
        return []


# ---- leases --------------------------------------------------------------------------------------


async def another_node_becomes_the_controller(s: Stage) -> None:
    reader = await s.warm_reader(4)
    await s.cluster.lead(0, 2)
    await s.writer.run(ADD)
    await s.cluster.lead(1, 2)
    await (await s.cluster.session(2)).run(ADD)
    assert await reader.value(SCAN) == 2


async def a_dead_reader_misses_ddl(s: Stage, query: str) -> None:
    reader = await s.warm_reader(4)
    await s.declare_dead(4)
    await s.writer.run("ALTER TABLE t RENAME TO former", TABLE, "INSERT INTO t VALUES (1, 7)")
    assert await answers_soon(reader, query) != [0]


async def a_leader_is_replaced_while_it_stands_still(s: Stage) -> None:
    await s.cluster.lead(1, 2)
    reader, held = await s.warm_reader(5), s.keep_unaware(5)
    s.cluster.pause(2)
    await s.opened(held, 2)
    await s.writer.run(ADD)
    assert await answers_soon(reader, BY_KEY) != [0]


async def a_leader_hands_over_and_hears_no_more(s: Stage) -> None:
    await s.cluster.lead(1, 2)
    reader, held = await s.warm_reader(5), s.keep_unaware(5)
    await asyncio.sleep(0.5)  # so that the next read has the lease looked up again
    await reader.run(BY_KEY)
    s.cluster.hold(RAFT, to=2, count=None)
    s.cluster[2].host.find(1).group.hand_over(1)
    await s.opened(held, 2)
    await s.writer.run(ADD)
    assert await answers_soon(reader, BY_KEY) != [0]


async def the_only_voter_starts_again(s: Stage) -> None:
    """Its lease has no end."""
    reader, held = await s.warm_reader(2), s.keep_unaware(2)
    s.cluster.hold(LOCATE, sender=2, count=None)
    await s.cluster.crash(1)
    with patch.object(s.copy_at(2).engine, "catch_up", return_value=True):  # no file is looked at so soon
        s.cluster[1].start()
        await s.opened(held)
        await until(lambda: held.time_out() or s.cluster[1].serves)
        await (await s.cluster.session(1)).run(ADD)
        assert await answers_soon(reader, BY_KEY) != [0]


# ---- pending commits -----------------------------------------------------------------------------


async def reads_twice_beside(s: Stage, reader: SceneClient, query: str, change: str = ADD) -> None:
    """The snapshot is taken while a commit that has its timestamp waits for the leader's disk and followers."""
    await s.writer.run("BEGIN", change)
    s.cluster.world.disk_delays.update(dict.fromkeys((1, 2, 3), 0.1))
    commit = s.writer.start("COMMIT")
    await until(lambda: any(one.floor for one in s.cluster[1].services.leaders.led[1].pending.commits.values()))
    await asyncio.sleep(0.02)
    await reader.run(SNAPSHOT)
    first = await reader.value(query)
    assert await commit == "ok"
    await (await s.cluster.session(1)).run("INSERT INTO t VALUES (-1)")
    await asyncio.sleep(0.2)
    assert await reader.value(query) == first


async def a_commit_is_under_way(s: Stage, node: int, query: str, change: str = ADD) -> None:
    await reads_twice_beside(s, await s.warm_reader(node), query, change)


async def a_commit_is_under_way_in_the_next_tenure(s: Stage) -> None:
    reader, held = await s.warm_reader(2), s.keep_unaware(2)
    leaders = s.cluster[1].services.leaders
    leaders.renew(leaders.led[1])
    await s.opened(held)
    await reads_twice_beside(s, reader, BY_KEY)


async def a_commit_is_under_way_when_the_mirror_opens(s: Stage) -> None:
    await s.writer.run("BEGIN", ADD)
    held = s.cluster.hold(RAFT, to=1, count=None)
    commit = s.writer.start("COMMIT")
    reader = await s.reader(4)
    await reader.run(SNAPSHOT)
    first = asyncio.create_task(reader.value(BY_KEY))
    await asyncio.sleep(0.02)
    held.release()
    assert (await commit, await first) == ("ok", 1)


# ---- lagging -------------------------------------------------------------------------------------


async def a_row_changes(s: Stage, node: int, query: str) -> None:
    reader = await s.warm_reader(node)
    for count in range(1, 4):
        await s.writer.run(ADD)
        assert await reader.value(query) == count


async def a_row_changes_before_a_catch_up(s: Stage) -> None:
    reader = await s.warm_reader(4)
    await s.writer.run(ADD)
    s.copy_at(4).catch_up()
    assert await reader.value(BY_KEY) == 1


async def a_large_row_changes(s: Stage, query: str) -> None:
    await s.writer.run("ALTER TABLE t ADD body text")
    reader = await s.warm_reader(4)
    await s.writer.run("UPDATE t SET n = 1, body = repeat('x', 2000) WHERE id = 1")
    assert await reader.value(query) == 1


async def a_row_changes_under_a_snapshot(s: Stage, query: str) -> None:
    reader, company = await s.warm_reader(4), await s.warm_reader(4)
    await s.writer.run(ADD)
    await reader.run(SNAPSHOT, "SELECT n FROM t WHERE id = 2")
    await s.writer.run(ADD)
    assert (await company.value(query), await reader.value(query)) == (2, 1)


async def a_row_is_deleted(s: Stage, query: str) -> None:
    reader = await s.warm_reader(4)
    await reader.run(query)
    await s.writer.run("DELETE FROM t WHERE id = 1")
    assert await reader.rows(query) in ([(2,)], [(2,), (3,)], [(3,), (2,)])


async def a_catch_up_comes_before_the_batch_of_a_note(s: Stage) -> None:
    """The owner is amid its write, so the mirror's engine gets nothing new."""
    reader, mirror = await s.warm_reader(4), s.copy_at(4)
    applied = mirror.catch_up()
    await s.writer.run(ADD)
    with patch.object(mirror, "_follow_files", return_value=applied):
        mirror.catch_up()
    assert await reader.value(BY_KEY) == 1


async def more_rows_change_than_a_note_holds(s: Stage) -> None:
    reader = await s.warm_reader(4)
    await s.writer.run("BEGIN", ADD, "INSERT INTO t SELECT generate_series(4, 150)", "COMMIT")
    assert await reader.value(BY_KEY) == 1


async def a_row_comes_into_a_gap(s: Stage) -> None:
    await s.writer.run("INSERT INTO t SELECT generate_series(4, 100)", "DELETE FROM t WHERE id > 3")
    reader = await s.warm_reader(4)
    await s.writer.run("INSERT INTO t VALUES (50, 1)")
    s.copy_at(4).catch_up()
    assert await reader.value(SCAN) == 1


async def the_follower_lags(s: Stage) -> None:
    reader = await s.warm_reader(5)
    s.cluster.hold(RAFT, to=2, count=None)
    await s.writer.run(ADD)
    assert await reader.value(SCAN) == 1


async def a_reader_comes_while_its_machine_asks(s: Stage) -> None:
    earlier, later, company = await s.warm_reader(5), await s.warm_reader(5), await s.warm_reader(2)
    held = s.cluster.hold(PASSED_ON, answers=True)
    await asyncio.wait([company.start(SCAN), earlier.start(SCAN)], timeout=0.01)
    await held.caught()
    await s.writer.run(ADD)
    total = asyncio.create_task(later.value(SCAN))
    await asyncio.sleep(0.02)
    held.release()
    assert await total == 1


async def the_owner_answers_with_a_later_read_index(s: Stage) -> None:
    """A query without a snapshot scans just above the last timestamp that its process has heard of."""
    await s.cluster.lead(1, 3)
    reader, company = await s.warm_reader(5), await s.warm_reader(2)
    await s.writer.run(ADD)
    held = s.cluster.hold(READ_INDEX)
    first = reader.start(SCAN)
    await held.caught()
    await s.writer.run(ADD)
    await company.run(SCAN)
    held.release()
    await first
    await s.writer.run(ADD)
    assert await reader.value(SCAN) == 3


# ---- what notes cannot tell ----------------------------------------------------------------------


async def the_shard_is_split_under_a_snapshot(s: Stage) -> None:
    await s.writer.run(ADD)
    reader, held = await s.warm_reader(5), s.keep_unaware(5)
    await reader.run(SNAPSHOT, SCAN)
    await s.cluster.split(1, b"r")
    await asyncio.sleep(0.2)
    if (mirror := s.copy_at(5)) is not None:
        mirror.catch_up()  # as it does every few seconds
    total = asyncio.create_task(reader.value(SCAN))
    await asyncio.sleep(0.05)
    held.release()
    assert await total == 1


async def a_dead_reader_outlives_its_versions(s: Stage) -> None:
    reader = await s.warm_reader(4)
    await reader.run(SNAPSHOT, SCAN)
    await s.declare_dead(4)
    await s.writer.run(ADD)
    replaced = s.cluster[1].services.oracle.last
    while s.cluster[1].host.find(1).machine.collected < replaced:
        await s.writer.run("UPDATE t SET n = 1 WHERE id = 2")  # versions grow old by the timestamps after them
        await asyncio.sleep(0.1)
    if (mirror := s.copy_at(4)) is not None:
        mirror.catch_up()  # as it does every few seconds
    assert await answers_soon(reader, "SELECT count(*) FROM t WHERE id < 2") in ([], [1])


LARGE = f"WITH more AS (INSERT INTO t SELECT generate_series(300, {300 + KEYS_MAX})) {ADD}"
ONE_MACHINE = (the_only_voter_starts_again, a_commit_is_under_way_in_the_next_tenure)
GUARDS = {
    "the controller's lease": (
        another_node_becomes_the_controller,
        partial(mutated, Page.last_timestamp, "now_us < self._words[_LEASE_US]", "True"),
    ),
    "the reader's lease, for a snapshot": (
        partial(a_dead_reader_misses_ddl, query=SCAN),
        partial(mutated, Coordinator.try_snapshot, "self.holds_lease()", "True"),
    ),
    "the reader's lease, for a key": (
        partial(a_dead_reader_misses_ddl, query=BY_KEY),
        partial(mutated, Coordinator.try_newest_in_copy, "self.holds_lease()", "True"),
    ),
    "the leader's lease": (
        a_leader_is_replaced_while_it_stands_still,
        partial(mutated, LeaderMirror._is_up_to_date, "leased and ", ""),
    ),
    "a hand-over drops the lease": (
        a_leader_hands_over_and_hears_no_more,
        partial(mutated, Lease.drop, "self._tell()", "pass"),
    ),
    "a start withdraws the boards": (
        the_only_voter_starts_again,
        partial(mutated, Page.take_over, "board.begin(generation)", "pass"),
    ),
    "a tenure's end withdraws its board": (
        a_commit_is_under_way_in_the_next_tenure,
        partial(mutated, Pending.clear, "self.watcher.end()", "pass"),
    ),
    "the timestamp before the notes": (
        partial(a_row_changes, node=4, query=SCAN),
        partial(mutated, LeaderMirror._prove, "self._last_heard()", "INFINITY"),
    ),
    "a pending key": (
        partial(a_commit_is_under_way, node=4, query=BY_KEY),
        partial(mutated, PendingKeys.hides, "key in self._counts or ", ""),
    ),
    "a pending key in a span": (
        partial(a_commit_is_under_way, node=4, query=SCAN),
        partial(mutated, PendingKeys.hides_span, "has_key_in(keys, start, end)", "False"),
    ),
    "a large commit": (
        partial(a_commit_is_under_way, node=4, query=BY_KEY, change=LARGE),
        partial(patch.object, PendingKeys, "_in_footprint", lambda *_: False),
    ),
    "the footprints of a read index": (
        partial(a_commit_is_under_way, node=5, query=SCAN, change=LARGE),
        partial(mutated, PendingKeys._in_footprint, "overlaps(footprint, start, end)", "False"),
    ),
    "the pending keys of a read index": (
        partial(a_commit_is_under_way, node=5, query=SCAN),
        partial(mutated, Copy._prove, "reached.running", "()"),
    ),
    "the commits before the loan": (
        a_commit_is_under_way_when_the_mirror_opens,
        partial(mutated, loans.Loans._on_lend, "machine.applied, commits", "machine.applied, []"),
    ),
    "the recent version of a key": (
        partial(a_row_changes, node=4, query=BY_KEY),
        partial(mutated, Mirror.try_version, "self._recent.version(key, timestamp) or ", ""),
    ),
    "the recent versions of a span": (
        partial(a_row_changes, node=5, query=SCAN),
        partial(mutated, SpanScan._read_here, "if recent:", "if False:"),
    ),
    "a mirror with recent versions is counted after a catch-up": (
        partial(a_row_is_deleted, query="SELECT count(*) FROM t"),
        partial(mutated, Mirror.stores_span, "not has_key_in(self._recent.keys, start, end)", "True"),
    ),
    "the timestamp of a recent version": (
        partial(a_row_changes_under_a_snapshot, query=BY_KEY),
        partial(mutated, RecentVersions.version, "entry[0] <= timestamp", "True"),
    ),
    "the timestamp of a recent version in a span": (
        partial(a_row_changes_under_a_snapshot, query=SCAN),
        partial(mutated, RecentVersions.overlay, "version(key, timestamp)", "version(key, 1 << 62)"),
    ),
    "a recent deletion": (
        partial(a_row_is_deleted, query="SELECT id FROM t WHERE id < 9 ORDER BY id DESC"),
        partial(mutated, RecentVersions.overlay, "entry is not None", "entry is not None and entry[1]"),
    ),
    "recent versions stay until the engine has them": (
        a_catch_up_comes_before_the_batch_of_a_note,
        partial(mutated, RecentVersions.drop, "batch[0] > applied", "False"),
    ),
    "the catch-up for a key": (
        partial(a_large_row_changes, query=BY_KEY),
        partial(mutated, Mirror.knows, "not needed", "True"),
    ),
    "the catch-up for a span": (
        partial(a_large_row_changes, query=SCAN),
        partial(mutated, Mirror.knows_span, "has_key_in(self._behind_in_order, start, end)", "False"),
    ),
    "changed keys leave the cache": (
        a_row_changes_before_a_catch_up,
        partial(mutated, Mirror.catch_up, "self.cache.forget(changed)", "pass"),
    ),
    "a note about all keys empties the cache": (
        more_rows_change_than_a_note_holds,
        partial(mutated, Mirror.catch_up, "self.cache.clear()", "pass"),
    ),
    "changed keys divide gaps": (
        a_row_comes_into_a_gap,
        partial(mutated, Mirror.catch_up, "for key in changed]", "for key in ()]"),
    ),
    "the follower has the read index": (
        the_follower_lags,
        partial(mutated, Copy._prove, "offers[count - 1].index > applied", "False"),
    ),
    "nobody joins a question that has left": (
        a_reader_comes_while_its_machine_asks,
        partial(mutated, Rounds.join, "self._next.append", "(self._under_way or [self._next])[-1].append"),
    ),
    "no copy is proven beyond what its process has heard": (
        the_owner_answers_with_a_later_read_index,
        partial(mutated, Copy.offer, "hear(index.timestamp)", "pass"),
    ),
    "a loan ends before a split": (
        the_shard_is_split_under_a_snapshot,
        partial(patch.object, loans._Writes, "end", lambda _: None),
    ),
    "the limit of collected versions": (
        a_dead_reader_outlives_its_versions,
        partial(mutated, Mirror._follow_files, "ledger_of(self.engine).collected", "0"),
    ),
}


def play_guard(guard: str) -> None:
    scene = GUARDS[guard][0]
    play(scene, machines=1 if scene in ONE_MACHINE else 3)


@pytest.mark.interpreted
@pytest.mark.parametrize("guard", GUARDS)
def test_no_read_is_stale(guard: str) -> None:
    play_guard(guard)


@pytest.mark.parametrize("guard", ["the recent version of a key", "a recent deletion"])
def test_the_compiled_build_reads_recent_versions(guard: str) -> None:
    """It checks the types of what the notes bring."""
    play_guard(guard)


@pytest.mark.mutant
@pytest.mark.parametrize("guard", GUARDS)
def test_a_build_without_the_guard_is_noticed(guard: str) -> None:
    with GUARDS[guard][1](), pytest.raises(AssertionError) as noticed:
        play_guard(guard)
    assert noticed.traceback[-1].path == Path(__file__), "a client notices it"
