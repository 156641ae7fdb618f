"""Estimates the sizes of commands, and splits a transaction's writes into commands of bounded size.

PURE.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge import limits
from shardforge.shard.state.command import (
    Absorb,
    Age,
    Assemble,
    Collect,
    Command,
    Commit,
    CommitEach,
    CommitRecord,
    Forget,
    Fragment,
    KeyValue,
    Link,
    Piece,
    Prepare,
    Resolve,
    Run,
)

LARGE: Final = limits.declare(__name__, "LARGE", 4_000, small=3)
"""A transaction with more writes streams them to the shards ahead of its commit, so as not to delay others."""
DENSE: Final = 4 * LARGE
"""A *dense* transaction may have up to this many writes without streaming (`CommitProcess._is_dense`)."""
COMMAND_BYTES_MAX = limits.declare(__name__, "COMMAND_BYTES_MAX", 1 << 18, small=2000)
"""The approximate size of the commands into which a transaction's writes in one shard are split.

This keeps one command from blocking the event loop, and one entry from filling the log.
"""
_WRITE_OVERHEAD: Final = 64
_UNSPLIT_FACTOR: Final = 4
_ORDINARY: Final = frozenset({Commit, CommitEach, Prepare, CommitRecord, Resolve, Forget, Collect, Age})


def fits_one_command(writes: Sequence[KeyValue]) -> bool:
    """Whether `chunks` would leave the writes in one piece. The largest value is ignored, as it cannot be split.

    Writes that are split over several commands must be stored as intents first, which doubles their cost. To avoid
    that, a single command may hold several times `COMMAND_BYTES_MAX`. The limit on the number of writes is not relaxed,
    because that number determines how long the command takes to apply.
    """
    if len(writes) * _WRITE_OVERHEAD > COMMAND_BYTES_MAX:
        return False
    size, size_max = size_of(writes), _UNSPLIT_FACTOR * COMMAND_BYTES_MAX
    return size <= size_max or size - largest_value(writes) <= size_max


def are_small(writes: Sequence[KeyValue]) -> bool:
    """Whether the total size of the keys and values is within the limit for one unsplit command."""
    return size_of(writes) - len(writes) * _WRITE_OVERHEAD <= _UNSPLIT_FACTOR * COMMAND_BYTES_MAX


def size_of(writes: Sequence[KeyValue]) -> int:
    """Return the approximate size of the writes in a log entry."""
    size = len(writes) * _WRITE_OVERHEAD
    for key, value in writes:
        size += len(key)
        if value is not None:
            size += len(value)
    return size


def chunks(writes: Sequence[KeyValue]) -> list[Sequence[KeyValue]]:
    """Split the writes into pieces of about `COMMAND_BYTES_MAX`."""
    if fits_one_command(writes):
        return [writes]
    pieces: list[Sequence[KeyValue]] = []
    start = size = 0
    for position, (key, value) in enumerate(writes):
        size += _WRITE_OVERHEAD + len(key) + (0 if value is None else len(value))
        if size >= COMMAND_BYTES_MAX:
            pieces.append(writes[start : position + 1])
            start, size = position + 1, 0
    if start < len(writes):
        pieces.append(writes[start:])
    return pieces


def weight(command: Command) -> int:
    """Return the approximate size of the command in a log entry."""
    # A failing isinstance is slow for these classes, so the frequent ones are checked by exact type.
    if type(command) is Commit or type(command) is Prepare or type(command) is CommitRecord:
        return size_of(command.writes)
    if type(command) is Forget or type(command) is Collect:
        return _WRITE_OVERHEAD
    if type(command) is Resolve or type(command) is Link:
        # Applying reads each key's intent unless it is cached, removes it, and writes a version.
        return len(command.keys) * 4 * _WRITE_OVERHEAD
    if isinstance(command, CommitEach):
        return size_of(command.writes) + len(command.receipt[1])
    if isinstance(command, Run):
        return sum(map(weight, command.commands))
    if isinstance(command, Absorb):
        return size_of(command.pairs) + len(command.removed) * _WRITE_OVERHEAD
    if isinstance(command, Assemble):
        return weight(command.command)
    if isinstance(command, Piece | Fragment):
        return len(command.data) + _WRITE_OVERHEAD
    return _WRITE_OVERHEAD


def piece_bytes(commands: Sequence[Command]) -> int:
    """Return how many bytes of the commands are pieces of files, which bypass the memtable."""
    return sum(
        [
            piece_bytes(one.commands) if isinstance(one, Run) else weight(one)
            for one in commands
            if isinstance(one, Piece | Run)
        ]
    )


def assembles(commands: Sequence[Command]) -> bool:
    """Whether applying the commands assembles a large value from fragments."""
    return any(isinstance(one, Assemble) or (isinstance(one, Run) and assembles(one.commands)) for one in commands)


def are_ordinary(commands: Sequence[Command]) -> bool:
    """Whether the commands can share an engine batch with those of other entries.

    Such commands only write key-value pairs, and take the batch's earlier writes into account.
    """
    return all(type(one) in _ORDINARY or (isinstance(one, Run) and are_ordinary(one.commands)) for one in commands)


def largest_value(writes: Sequence[KeyValue]) -> int:
    """Return the size of the largest value in bytes, or 0 if there is none."""
    largest = 0
    for _, value in writes:
        if value is not None and len(value) > largest:
            largest = len(value)
    return largest
