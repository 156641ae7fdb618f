"""Inspects a surviving replica, and makes it the only voter after its group's majority is permanently lost.

This works on the files of a stopped replica. `extent_of` shows which of several survivors is the most up to date, and
`force_single_voter` rewrites that replica's membership.

Every entry in its log is then treated as committed, whether or not a majority had it, because no other replica is left
to contradict it. Unapplied membership changes would bring the lost members back, so they are replaced by no-ops.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from shardforge.ids import NodeId, Timestamp
from shardforge.raft.confchange import ChangeKind, decode_conf_change
from shardforge.raft.messages import ConfState, EntryKind
from shardforge.shard.log.consensus import encode_membership, membership_of
from shardforge.shard.log.log import ShardLog
from shardforge.shard.state import terms
from shardforge.shard.state.command import (
    Applied,
    Assemble,
    Clear,
    Collect,
    Command,
    Commit,
    CommitEach,
    CommitRecord,
    Link,
    Merge,
    Resolve,
    Run,
    applied_of,
    decode,
    encode,
)
from shardforge.storage import change_notes, mvcc
from shardforge.storage.engine import Engine

SEARCHED_ENTRIES: Final = 10_000
"""The number of entries at the end of the log that are searched for commits."""
NORMAL: Final = bytes((EntryKind.NORMAL,))


class Extent(NamedTuple):
    """How up to date one replica is."""

    applied: Applied
    last: int
    """The index of the newest entry in its log."""
    last_term: int
    voters: Sequence[int]
    """The group's voters, according to this replica."""
    newest: Timestamp
    """The latest commit timestamp in the last entries of the log, or 0 if they have no commit."""

    @property
    def order(self) -> tuple[int, int]:
        """A sort key. The replica with the greatest value has everything that the others have."""
        return self.last_term, self.last


def log_continues(engine: Engine, log: ShardLog) -> bool:
    """Whether the log connects to the engine's state. If not, log files were lost and only the engine is used."""
    return log.base_index <= applied_of(engine).index <= log.last_index


def extent_of(engine: Engine, log: ShardLog) -> Extent:
    """Inspect a replica that is not in use. Raises DamageError."""
    applied, members = applied_of(engine), membership_of(engine)
    last = log.last_index if log_continues(engine, log) else applied.index
    voters = tuple(sorted({*members.voters, *members.voters_outgoing}))
    return Extent(applied, last, log.term(last) or applied.term, voters, _newest(log))


def _newest(log: ShardLog) -> Timestamp:
    """Return the highest commit timestamp near the end of the log. Commits are not necessarily in timestamp order."""
    first = max(log.base_index + 1, log.last_index + 1 - SEARCHED_ENTRIES)
    found = Timestamp(0)
    for start in range(first, log.last_index + 1, 1000):
        for _, _, data in log.read(start, min(start + 1000, log.last_index + 1)):
            for one in commands_in(data):
                if isinstance(one, Commit | CommitRecord | Resolve | Link):
                    found = max(found, one.timestamp)
                elif isinstance(one, CommitEach):
                    found = max(found, *one.timestamps)
    return found


def _unapplied(engine: Engine, log: ShardLog) -> Iterator[tuple[int, int, bytes]]:
    """Yield the entries that the engine has not applied. After a crash, that is all entries since its last flush."""
    if not log_continues(engine, log):
        return
    for start in range(applied_of(engine).index + 1, log.last_index + 1, 100):
        yield from log.read(start, min(start + 100, log.last_index + 1))


def unapplied_commands(engine: Engine, log: ShardLog) -> Iterator[Command]:
    """Return the commands that the next start will apply."""
    return (command for _, _, data in _unapplied(engine, log) for command in commands_in(data))


def collected_below(engine: Engine, log: ShardLog) -> Timestamp:
    """Return the timestamp below which versions may be missing once the log is applied."""
    found = mvcc.gc_threshold(engine)
    for one in unapplied_commands(engine, log):
        if isinstance(one, Collect | Clear):
            found = max(found, one.horizon)
        elif isinstance(one, Merge):
            found = max(found, one.gc_threshold)
    return found


def unapplied_voters(engine: Engine, log: ShardLog) -> set[int]:
    """Return the voters that are added only by unapplied entries. They may have commits that this replica lacks."""
    changes = (decode_conf_change(data[1:]) for _, _, data in _unapplied(engine, log) if data[:1] != NORMAL)
    return {one.node for change in changes for one in change.changes if one.kind is ChangeKind.ADD_VOTER}


def commands_in(data: bytes) -> Iterator[Command]:
    """Yield the commands in a stored entry's data, unwrapping commands that only contain others."""
    for command in decode(data[1:]) if data[:1] == NORMAL and data != NORMAL else ():
        for one in command.commands if isinstance(command, Run) else (command,):
            yield one.command if isinstance(one, Assemble) else one


def force_single_voter(engine: Engine, log: ShardLog, node: NodeId, extra_commands: Sequence[Command] = ()) -> None:
    """Durably make `node` the only voter of the replica's group, and append the commands `extra_commands` to its log.

    This blocks. It is safe to repeat after a crash.
    """
    applied = applied_of(engine)
    if not log_continues(engine, log):
        log.reset(applied.index, applied.term)
    entries = log.read(applied.index + 1, log.last_index + 1) if log.last_index > applied.index else []
    changed = next((at for at, entry in enumerate(entries) if entry[2][:1] != NORMAL), None)
    if changed is not None:
        log.append([(index, term, data if data[:1] == NORMAL else NORMAL) for index, term, data in entries[changed:]])
    hard = log.hard_state
    new_term = max(hard.term, applied.term) + 1
    log.set_hard_state(new_term, 0, min(hard.commit, log.last_index))
    if extra_commands:
        log.append([(log.last_index + 1, new_term, NORMAL + encode(extra_commands))])
    log.sync()
    membership = mvcc.put_membership(encode_membership(ConfState(voters=(node,))))
    engine.write([membership, change_notes.give_up(), terms.give_up(hard.term + 1)])
    engine.flush()
