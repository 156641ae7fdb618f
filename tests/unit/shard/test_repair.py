"""Damaged files of a replica in a group are made anew while it goes on, and goes on leading."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from shardforge.ids import NodeId, Timestamp, TxnId
from shardforge.shard.replica.repair import Repair
from shardforge.shard.state.command import Commit, CommitRecord, Outcome
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.wal.log import RaftLog
from tests.asynchronous import given_by
from tests.raft_logs import contents, entries, reopened, segments
from tests.unit.shard.test_group import KEY, Group, run, until
from tests.unit.shard.test_remains import flip


def replicated_pairs(group: Group, node: int) -> dict[bytes, bytes]:
    """All but the change notes, which depend on how many entries a replica has applied at once."""
    pairs = group.replica(node).machine.engine.pairs
    return {key: value for key, value in pairs.items() if not key.startswith(mvcc.NOTES[0])}


@given_by(run, 1, 2, 3)
async def test_a_leader_gets_its_data_from_another_node_and_goes_on_leading(group: Group):
    await group.write(1)
    leader = await group.leader()
    term, key = leader.led_term, next(iter(leader.machine.engine.pairs.keys()))
    leader.machine.engine.spoiled = frozenset((key,))
    with pytest.raises(DamageError):
        leader.machine.engine.get(key)
    for number in range(2, 40):
        await group.write(number)
    await until(lambda: leader.damage is None or None)
    assert leader.machine.engine.get(key) is not None
    assert leader.led_term == term
    await group.write(40)
    await group.settled(b"40")
    assert replicated_pairs(group, 1) == replicated_pairs(group, 2) == replicated_pairs(group, 3)


@given_by(run, 1, 2, 3)
async def test_a_repair_turns_to_another_node_when_the_first_ones_state_is_of_no_use(group: Group):
    await group.write(1)
    leader = await group.leader()
    context, asked = leader.repair._with, []

    class Lagging:
        async def present(self, nodes, *more):
            asked.append(nodes[0])
            if nodes[0] == asked[0]:
                raise DamageError("the local log does not match the state fetched from another node")
            return await context.fetch.present(nodes, *more)

    leader.repair._with = context._replace(fetch=Lagging())
    key = next(iter(leader.machine.engine.pairs.keys()))
    leader.machine.engine.spoiled = frozenset((key,))
    with pytest.raises(DamageError):
        leader.machine.engine.get(key)
    await until(lambda: leader.damage is None or len(asked) > 2 or None)
    assert len(set(asked)) == len(asked) == 2
    assert leader.machine.engine.get(key) is not None


@given_by(run, 1, 2, 3)
async def test_commits_that_rest_on_damaged_data_are_told_what_became_of_them(group: Group):
    await group.write(1)
    leader = await group.leader()
    term = leader.led_term
    leader.machine.engine.spoiled, leader.machine.engine.compacted_damage = frozenset((mvcc.APPLIED_KEY,)), True
    outcomes: list[Outcome] = []
    anchor = TxnId(99)
    for number in range(2, 9):
        leader.propose(Commit(TxnId(number), Timestamp(number), term, [(KEY, b"%d" % number)]), outcomes.append)
        await asyncio.sleep(0)
    leader.propose(CommitRecord(anchor, Timestamp(9), term, KEY, (), [(KEY, b"9")]), outcomes.append)
    leader.propose(Commit(TxnId(10), Timestamp(10), term - 1, [(KEY, b"10")]), outcomes.append)
    await until(lambda: len(outcomes) == 9 or None)
    assert outcomes == [Outcome.APPLIED] * 8 + [Outcome.REFUSED]
    assert (leader.failure, leader.damage, leader.led_term) == (None, None, term)
    await group.settled(b"9")


@given_by(run, 1, 2, 3)
async def test_a_damaged_log_begins_anew_behind_the_data(group: Group):
    for number in range(1, 4):
        await group.write(number)
    leader = await group.leader()
    term = leader.led_term
    leader.machine.log.damage = DamageError("the log is damaged")
    await until(lambda: leader.damage is None or None)
    assert leader.group.first_index > 3
    assert leader.led_term == term
    await group.write(4)
    await group.settled(b"4")


@given_by(run, 1, 2, 3)
async def test_a_replica_whose_repair_takes_long_counts_as_damaged(group: Group, *, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("shardforge.shard.replica.repair.SECONDS_MAX", 0.1)
    monkeypatch.setattr(Repair, "_fetched", lambda self: asyncio.Event().wait())
    await group.write(1)
    leader = await group.leader()
    leader.machine.engine.spoiled = frozenset((KEY,))
    with pytest.raises(DamageError):
        leader.machine.engine.get(KEY)
    host = group.hosts[leader._with.node]
    assert leader.id not in host.damaged()
    await until(lambda: leader.id in host.damaged() or None)


@given_by(run, 1, 2, 3)
async def test_a_snapshot_ends_the_repair_of_a_follower_that_fell_behind(
    group: Group, *, monkeypatch: pytest.MonkeyPatch
):
    await group.write(1)
    await group.settled(b"1")
    leader = await group.leader()
    node = next(node for node in group.hosts if node != leader.group.lead)
    follower, told = group.replica(node), []
    monkeypatch.setattr(follower.files, "tell", told.append)
    monkeypatch.setattr(Repair, "_fetched", lambda self: asyncio.Event().wait())  # as for an entry that is skipped
    follower.machine.engine.damage = DamageError("a block is damaged")
    await until(lambda: follower.repair.needs_log or None)
    group.fabric.isolate(NodeId(node))
    for number in range(2, 60):
        await group.write(number, among=set(group.hosts) - {node})
    group.fabric.cut.clear()
    await group.settled(b"59")
    assert (follower.damage, follower.repair.needs_log) == (None, False)
    assert told == ["a block is damaged. All data of the shard was copied from another node"]


def test_a_log_forgets_a_damaged_segment_that_nobody_needs(tmp_path: Path) -> None:
    log = RaftLog.open(tmp_path)
    log.append(entries(1, 6))
    log.sync()
    flip(segments(tmp_path)[0], 100)
    with pytest.raises(DamageError):
        next(log.checks())(1 << 20)
    log.begin_segment()
    log.append(entries(6, 8))
    log.sync()
    log.truncate_prefix(5)
    for check in log.checks():
        check(1 << 20)
    log = reopened(log, tmp_path)
    assert contents(log) == entries(6, 8)
    log.close()


def engine_of(path: Path) -> RocksEngine:
    engine = RocksEngine(path, SharedMemory(1 << 20, 1 << 20), "none")
    engine.write([(b"%04d" % number, b"x" * 100) for number in range(2000)])
    engine.flush()
    return engine


def test_a_scan_that_ends_at_a_damaged_block_says_so_when_the_engine_is_whole_again(tmp_path: Path) -> None:
    engine, whole = engine_of(tmp_path / "damaged"), engine_of(tmp_path / "whole")
    (file,) = (tmp_path / "damaged").glob("*.sst")
    flip(file, file.stat().st_size // 2)
    scan, state = engine.scan(b"0", b"9"), engine.snapshot()
    next(scan)
    engine.exchange(whole)
    with pytest.raises(DamageError):
        list(scan)
    with pytest.raises(DamageError):
        list(state.scan(b"0", b"9"))
    assert engine.damage is None
    assert len(list(engine.scan(b"0", b"9"))) == 2000
    whole.close()
    assert len(list(engine.scan(b"0", b"9"))) == 2000
    engine.close()


@pytest.mark.parametrize("name", ["MANIFEST-*", "CURRENT"])
def test_damage_in_the_list_of_files_is_found_while_the_engine_runs(tmp_path: Path, name: str) -> None:
    engine = engine_of(tmp_path)
    for check in engine.checks():
        while check(1 << 20)[1]:
            pass
    (path,) = tmp_path.glob(name)
    flip(path, path.stat().st_size // 2)
    with pytest.raises(DamageError):
        next(engine.checks())(1 << 20)
    assert engine.damage is not None
    engine.close()
