"""The Raft log against a list, through crashes at any point of a sync."""

import errno
import random
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import NamedTuple

from hypothesis import given, settings
from hypothesis import strategies as st

from shardforge.errors import StorageError
from shardforge.sim.files import SimFiles
from shardforge.storage.wal.format import HardState
from shardforge.storage.wal.log import RaftLog

FOLDER = Path("/")
SEGMENT_SIZE = 500


class State(NamedTuple):
    """What a log should hold."""

    base: tuple[int, int]
    entries: tuple[tuple[int, int, bytes], ...]
    hard: HardState

    @property
    def last(self) -> int:
        return self.base[0] + len(self.entries)

    def before(self, index: int) -> tuple[tuple[int, int, bytes], ...]:
        return tuple(entry for entry in self.entries if entry[0] < index)


def fail_after(files: SimFiles, operations: int) -> None:
    """Let that many operations succeed, and no further one."""
    made = count()
    files.fails = lambda _: errno.EIO if next(made) >= operations else None


def sync(log: RaftLog, files: SimFiles, aside: bool) -> None:
    """Make everything durable, the one way or the other."""
    descriptor = log.try_write() if aside else None
    if descriptor is None:
        log.sync()
        return
    try:
        files.sync(descriptor)
    except OSError as error:
        log.synced(error)
    else:
        log.synced(None)


STEPS = st.lists(
    st.tuples(
        st.sampled_from(
            [
                "append",
                "append",
                "replace",
                "cut",
                "hard",
                "sync",
                "sync",
                "prefix",
                "reset",
                "reopen",
                "crash",
                "crash",
                "power cut",
                "power cut",
            ]
        ),
        st.integers(0, 30),
        st.integers(0, 12),
        st.floats(0, 1),
    ),
    max_size=25,
)


def state_of(log: RaftLog) -> State:
    base = log.base_index
    term = log.term(base)
    assert term is not None
    return State((base, term), tuple(log.read(base + 1, log.last_index + 1)), log.hard_state)


def changed(kind: str, number: int, size: int, state: State, log: RaftLog, term: int) -> list[State]:
    """Make a change in the log; the states that its records lead through."""
    base, last = state.base[0], state.last
    if kind in ("append", "replace"):
        first = last + 1 if kind == "append" else base + 1 + number % (len(state.entries) + 1)
        batch = [(first + i, term, b"%d" % number * (i + size)) for i in range(size % 4 + 1)]
        log.append(batch)
        states = []
        for entry in batch:
            state = state._replace(entries=(*state.before(entry[0]), entry))
            states.append(state)
        return states
    if kind == "cut":
        index = base + 1 + number % (len(state.entries) + 1)
        log.truncate_suffix(index)
        return [state._replace(entries=state.before(index))]
    if kind == "hard":
        log.set_hard_state(term, number, size)
        return [state._replace(hard=HardState(term, number, size))]
    assert kind == "reset"
    index = base + number
    known = log.term(index)
    log.reset(index, term if known is None else known)
    kept = tuple(entry for entry in state.entries if entry[0] > index) if known is not None else ()
    return [State((index, term if known is None else known), kept, state.hard)]


@settings(max_examples=150, deadline=None)
@given(steps=STEPS)
def test_what_was_synced_survives_and_the_rest_is_a_prefix(
    steps: list[tuple[str, int, int, float]],
) -> None:
    files = SimFiles("disk", random.Random(repr(steps)))
    log = RaftLog.open(FOLDER, files, segment_size=SEGMENT_SIZE)
    synced = state = State((0, 0), (), HardState(0, 0, 0))
    reachable = [state]  # from what was synced, through each change since
    for term, (kind, number, size, part) in enumerate(steps, 1):
        if kind in ("append", "replace", "cut", "hard", "reset"):
            states = changed(kind, number, size, state, log, term)
            reachable += states
            state = states[-1]
        elif kind == "prefix":
            index = min(log.durable_index, state.base[0] + number)
            if index > state.base[0]:
                known = log.term(index)
                assert known is not None
                log.truncate_prefix(index)
                kept = tuple(entry for entry in state.entries if entry[0] > index)
                synced = state = State((index, known), kept, state.hard)
                reachable = [state]
        elif kind == "sync":
            sync(log, files, part < 0.5)
            synced, reachable = state, [state]
            assert log.durable_index == state.last or state.last == state.base[0]
        elif kind == "reopen":
            log.sync()
            log.close()
            log = RaftLog.open(FOLDER, files, segment_size=SEGMENT_SIZE)
            synced, reachable = state, [state]
        else:
            files = crash(log, files, number % 12, part < 0.5, reachable, kind == "power cut")
            log = RaftLog.open(FOLDER, files, segment_size=SEGMENT_SIZE)
            state = state_of(log)
            assert state in reachable
            synced, reachable = state, [state]
        assert state_of(log) == state
    log.close()
    log = RaftLog.open(FOLDER, files.after_crash("disk"), segment_size=SEGMENT_SIZE)
    assert state_of(log) == synced
    log.close()


def crash(log: RaftLog, files: SimFiles, operation: int, aside: bool, reachable: list[State], power: bool) -> SimFiles:
    """Crash in the middle of a sync, then once more while opening. A sync that succeeds leaves one state reachable."""
    fail_after(files, operation)
    with suppress(StorageError):
        sync(log, files, aside)
        del reachable[:-1]
    log.close()
    files = files.after_crash("disk") if power else files
    fail_after(files, operation)
    try:
        RaftLog.open(FOLDER, files, segment_size=SEGMENT_SIZE).close()
    except StorageError as error:
        if error.sqlstate == "XX001":
            raise
    files.fails = lambda _: None
    return files.after_crash("disk") if power else files
