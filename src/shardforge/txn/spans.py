"""Reading many spans in one go, as a hash-sharded table takes: one view of each shard, a seek for each span.

`Transaction.scan` is the general way, and is what a span falls back to when something has to be merged or waited for:
own writes in it, open pending commits in its shard, a span over several shards, or a transaction that remembers what it
reads. Spans of one shard that is led by another node are asked for together, a page of rows a message.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import AsyncGenerator, Iterable, Iterator, Sequence
from contextlib import aclosing, suppress
from functools import partial
from itertools import islice
from operator import itemgetter
from typing import TYPE_CHECKING

from shardforge.ids import Timestamp
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.yielding import yield_now
from shardforge.shard.command import KeyValue
from shardforge.shard.remote.replica import RemoteReplica, StaleSpanError
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import EngineClosedError, Snapshot
from shardforge.storage.old_versions import STEPS
from shardforge.storage.past_damage import Gap, read_past
from shardforge.txn.participant import Participant
from shardforge.txn.reads import (
    CHUNK_MAX,
    CHUNK_MIN,
    INTENTS_MAX,
    ROWS_BEFORE_YIELD,
    Chunk,
    moved,
    scan_span,
    settled_part,
)
from shardforge.txn.remote_filter import RemoteFilter

KEYS_A_TURN = 1024
"""Keys that are counted before others run."""

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.transaction import Transaction


async def scan_spans(
    transaction: Transaction,
    coordinator: Coordinator,
    spans: Sequence[tuple[bytes, bytes]],
    *,
    reverse: bool,
    remote_filter: RemoteFilter | None,
) -> AsyncGenerator[Chunk, None]:
    """Chunks of one span after the other, each in key order (or against it)."""
    timestamp = await transaction.read_timestamp()
    coordinator.snapshots.pin(timestamp)
    views: dict[tuple[Participant, int], Snapshot] = {}  # a merge puts more into a shard
    damaged: set[Participant] = set()
    found: Chunk = []
    since_yield = 0
    try:
        left = deque(spans)
        while left:
            far = far_run(transaction, coordinator, left)
            if far is not None:
                if found:
                    yield found
                    found = []
                async for chunk in _far_pages(far, left, timestamp, remote_filter, reverse=reverse):
                    yield chunk
                continue
            start, end = left.popleft()
            written = transaction.writes.touches(start, end)  # it may yield, so it comes before any look at shards
            parts = coordinator.router.shards_of(start, end)
            participant = parts[0][0]
            simple = len(parts) == 1 and transaction.reads is None and transaction.streamed is None
            place = participant, coordinator.router.generation
            view = views.get(place)
            simple = simple and participant not in damaged
            if simple and view is None and participant.local and participant.term and not participant.pending.commits:
                # Whatever is marked later draws a timestamp above this reader's.
                view = views[place] = participant.view()
            if view is None or not simple or written:
                chunks = transaction.scan(start, end, reverse=reverse, remote_filter=remote_filter)
                sifted = None if participant.remote is None else remote_filter
                enough = CHUNK_MAX if sifted is None else sifted.first_page(CHUNK_MAX)
                async with aclosing(chunks):
                    async for chunk in chunks:
                        found += chunk
                        if len(found) >= enough:
                            yield found
                            found = []
                continue
            versions = participant.scan_view(view, start, end, timestamp, reverse=reverse)
            rows = ((key, value) for key, _, value in versions)
            more = True
            while more:
                try:
                    part, more = mvcc.portion(rows, CHUNK_MAX)
                except DamageError:  # `scan` knows what to do
                    views.pop(place).close()
                    left.appendleft((start, end))
                    damaged.add(participant)
                    break
                if not part:
                    break
                if reverse:
                    end = part[-1][0]
                else:
                    start = part[-1][0] + b"\x00"
                found += part
                since_yield += len(part)
                large = more and len(part) < CHUNK_MAX
                if len(found) >= CHUNK_MAX or large:
                    yield found
                    found = []
                if since_yield >= ROWS_BEFORE_YIELD or large:
                    since_yield = 0
                    await yield_now()
        if found:
            yield found
    finally:
        for view in views.values():
            view.close()
        coordinator.snapshots.unpin(timestamp)


async def count_spans(
    transaction: Transaction, coordinator: Coordinator, spans: Sequence[tuple[bytes, bytes]]
) -> AsyncGenerator[int, None]:
    """How many rows there are in the spans, portion by portion. Their bounds are prefixes of keys.

    Of shards that are led here, only keys are read.
    """
    timestamp = await transaction.read_timestamp()
    coordinator.snapshots.pin(timestamp)
    try:
        for start, end in spans:
            written = transaction.writes.touches(start, end)
            parts = coordinator.router.shards_of(start, end)
            participant, alone = parts[0][0], transaction.reads is None and transaction.streamed is None
            if (
                alone
                and len(parts) == 1
                and participant.local
                and participant.term
                and not participant.pending.commits
                and not written
            ):
                with suppress(DamageError):  # `scan` knows what to do
                    counted = await _count_keys(participant, start, end, timestamp)
                    if counted is not None:
                        yield counted
                        continue
            async with aclosing(transaction.scan_spans([(start, end)])) as chunks:
                async for chunk in chunks:
                    yield len(chunk)
    finally:
        coordinator.snapshots.unpin(timestamp)


async def _count_keys(participant: Participant, start: bytes, end: bytes, timestamp: Timestamp) -> int | None:
    """The rows of a span, by its keys alone; None where most keys are old versions, which a scan seeks past."""
    # What is marked from now on draws a timestamp above this reader's.
    engine_keys = participant.open_keys(*mvcc.versions_of(start, end), timestamp)
    total, looked, last = 0, 0, b""
    while keys := list(islice(engine_keys, KEYS_A_TURN)):
        count, last = mvcc.count_seen(keys, timestamp, last)
        total, looked = total + count, looked + len(keys)
        if looked > 4 * STEPS * total and len(keys) > STEPS and mvcc.key_of(keys[-STEPS]) == mvcc.key_of(keys[-1]):
            return None
        await yield_now()
    return total


def far_run(
    transaction: Transaction, coordinator: Coordinator, spans: Iterable[tuple[bytes, bytes]]
) -> tuple[RemoteReplica, int] | None:
    """the remote shard that holds the first of the spans, and how many of them can be asked for together."""
    if transaction.reads is not None or transaction.streamed is not None:
        return None
    found: Participant | None = None
    count = 0
    for start, end in spans:
        if transaction.writes.touches(start, end):  # only the first call may yield
            break
        participant, _, high = coordinator.router.part(start, end)
        if participant.remote is None or not participant.term or participant.pending.commits:
            break
        if (found is not None and participant is not found) or high < end:
            break
        found = participant
        count += 1
    if found is None or found.remote is None:
        return None
    return found.remote, count


async def _far_pages(
    far: tuple[RemoteReplica, int],
    left: deque[tuple[bytes, bytes]],
    timestamp: Timestamp,
    remote_filter: RemoteFilter | None,
    *,
    reverse: bool,
) -> AsyncGenerator[Chunk, None]:
    """Pages of rows of the first spans of `left`, which keeps what has not been read."""
    remote, count = far
    rest = [left.popleft() for _ in range(count)]
    data, rows = (
        (b"", CHUNK_MAX) if remote_filter is None else (remote_filter.data, remote_filter.first_page(CHUNK_MAX))
    )
    try:
        while rest:
            page = await remote.scan(rest, timestamp, rows, reverse=reverse, remote_filter=data)
            rows = min(rows * 4, CHUNK_MAX)
            if page.position < 0:
                rest = []
            else:
                (start, end), bound = rest[page.position], page.bound
                rest[: page.position + 1] = [(start, bound) if reverse else (bound + b"\x00", end)]
            if page.rows:
                yield [(key, value) for key, _, value in page.rows]
    except StaleSpanError:
        await remote.moved()
    finally:
        left.extendleft(reversed(rest))


async def scan(
    transaction: Transaction,
    coordinator: Coordinator,
    start: bytes,
    end: bytes,
    *,
    reverse: bool,
    limit: int | None,
    remote_filter: RemoteFilter | None,
) -> AsyncGenerator[Chunk, None]:
    """Chunks of (key, value) of one span in key order, or against it; own writes included."""
    timestamp = transaction.snapshot or await transaction.read_timestamp()
    span = None
    if transaction.reads is not None:
        span = transaction.reads.open_span(start, end, reverse=reverse)
    own = frozen(transaction.writes.in_span(start, end))
    streamed = None if transaction.streamed is None else transaction.id
    router, first, last = coordinator.router, start, end
    left = limit
    snapshots = coordinator.snapshots
    snapshots.pin(timestamp)
    try:
        while first < last:
            try:
                participant, low, high, overlay = await settled_part(
                    router, *_with_few(own, first, last, reverse=reverse), timestamp, reverse=reverse, own=streamed
                )
            except DamageError:  # what is committed there, and not resolved yet, is lost
                if transaction.passes_gap is None:
                    raise
                (participant, low, high), overlay = router.part(first, last, reverse=reverse), {}
                transaction.passes_gap(Gap(low, None, None))
            if streamed is not None:
                transaction.writes.seen_intents(overlay)
            if own:
                overlay.update(own[_place(own, low) : _place(own, high)])
            chunks = scan_span(
                participant,
                low,
                high,
                timestamp,
                overlay,
                remote_filter,
                reverse=reverse,
                first_chunk=CHUNK_MIN if left is None else max(1, min(left, CHUNK_MIN)),
            )
            try:
                async for found in chunks:
                    chunk = found if left is None else found[:left]
                    if span is not None:
                        _grow(span, chunk[-1][0], reverse=reverse)
                    if reverse:
                        last = chunk[-1][0]
                    else:
                        first = chunk[-1][0] + b"\x00"
                    yield chunk
                    if left is not None:
                        left -= len(chunk)
                        if left <= 0:
                            return
            except StaleSpanError:
                await moved(participant)
                continue
            except DamageError as damage:
                if transaction.passes_gap is None or participant.remote is not None or reverse:
                    await participant.replaced(damage)
                    continue
                rows = partial(_rows, participant, high, timestamp)
                chunk, gap, first = read_past(rows, max(first, low), high, CHUNK_MAX)
                if gap is not None:
                    transaction.passes_gap(gap)
                if chunk:
                    yield chunk
                continue
            except EngineClosedError:  # it was led here
                if participant in router.shards:
                    raise
                continue
            if reverse:
                last = low
            else:
                first = high
            if span is not None:
                span[0 if reverse else 1] = low if reverse else high
    finally:
        snapshots.unpin(timestamp)


def _place(writes: Sequence[KeyValue], key: bytes) -> int:
    return bisect_left(writes, key, key=itemgetter(0))


def _with_few(writes: Sequence[KeyValue], start: bytes, end: bytes, *, reverse: bool) -> tuple[bytes, bytes]:
    """The first part of a span (the last one in reverse) with no more writes than one time slice can take."""
    if len(writes) > INTENTS_MAX:
        first, behind = _place(writes, start), _place(writes, end)
        if behind - first > INTENTS_MAX:
            return (writes[behind - INTENTS_MAX][0], end) if reverse else (start, writes[first + INTENTS_MAX][0])
    return start, end


def _rows(participant: Participant, end: bytes, timestamp: Timestamp, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    return ((key, value) for key, _, value in participant.open_scan(start, end, timestamp, reverse=False))


def _grow(span: list[bytes], key: bytes, *, reverse: bool) -> None:
    if reverse:
        span[0] = key
    else:
        span[1] = key + b"\x00"
