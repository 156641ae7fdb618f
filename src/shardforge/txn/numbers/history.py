"""Reads and writes the stored rows of transaction numbers (PostgreSQL-style ids), which `counter` defines.

The *history* maps commit timestamps to numbers. A *cut* is an entry that numbers all other versions since the previous
cut. A number is *unsettled* until its transaction's outcome has moved from the counter into the history. A transaction
that changes any of these rows locks the counter's row.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from shardforge import limits
from shardforge.encoding.keys import prefix_end
from shardforge.ids import Timestamp
from shardforge.rpc.calls import pack, unpack
from shardforge.scheduler.yielding import due, yield_now
from shardforge.txn.coordinator import LockStrength, Transaction, WaitPolicy
from shardforge.txn.numbers import counter as rules
from shardforge.txn.numbers.counter import COUNTER_KEY, HISTORY, PRESENT, Counter, Entry, counter_of
from shardforge.txn.point_reads import versions_at

ENTRIES_A_READ: Final = limits.declare(__name__, "ENTRIES_A_READ", 16, small=1)


async def create_counter(transaction: Transaction) -> None:
    """Create a new cluster's counter, in the transaction that creates its catalog."""
    if (await transaction.claim(COUNTER_KEY))[1] is None:
        store(transaction, Counter(transaction.coordinator.oracle.last))


async def locked_counter(transaction: Transaction) -> Counter:
    """Lock the counter and return it. A cluster that has none was created by an earlier release."""
    _, row = await transaction.claim(COUNTER_KEY)
    return counter_of(row) or rules.above_timed(await transaction.coordinator.oracle.next())


def store(transaction: Transaction, counter: Counter, entries: Sequence[Entry] = ()) -> None:
    """Write the locked counter, and new entries."""
    transaction.put(COUNTER_KEY, pack(counter))
    for entry in entries:
        transaction.put(entry.key, pack(entry), blind=True)


async def continue_numbers(transaction: Transaction, row: bytes | None, *, is_promotion: bool) -> None:
    """Advance the counter past the numbers of a cluster whose rows are imported.

    `row` is its counter, if it had one.
    """
    ours, now = await locked_counter(transaction), await transaction.coordinator.oracle.next()
    theirs = counter_of(row) or rules.above_timed(now)
    counter = rules.continued(ours, theirs, replaces=is_promotion or not ours.cut)
    store(transaction, replace(counter, floor=now) if is_promotion else counter)


async def commits_among(reader: Transaction, numbers: Collection[int]) -> dict[int, Timestamp]:
    """Return the commit timestamps of those unsettled numbers whose commits the reader sees."""
    keys = [rules.committed_key(number) for number in numbers]
    found = await versions_at(reader.coordinator, keys, await reader.read_timestamp())
    return {number: Timestamp(at) for number, (at, value) in zip(numbers, found, strict=True) if value is not None}


async def _page(reader: Transaction, start: bytes, count: int) -> list[Entry]:
    chunks = reader.scan(start, prefix_end(HISTORY), limit=count)
    return [unpack(value, Entry) async for chunk in chunks for _, value in chunk]


async def up_to_cut(reader: Transaction, timestamp: int) -> list[Entry]:
    """Return some entries from a timestamp onward, ending with a cut or at the end of the history."""
    found: list[Entry] = []
    start = rules.history_key(timestamp)
    while page := await _page(reader, start, ENTRIES_A_READ):
        cuts = [index for index, entry in enumerate(page) if entry.is_cut]
        if cuts:
            return found + page[: cuts[-1] + 1]
        found += page
        start = prefix_end(page[-1].key)
    return found


async def entries_for(timestamps: Sequence[Timestamp], reader: Transaction) -> list[Entry] | None:
    """Return the entry that numbers the versions at each ascending timestamp, or None if a new cut is needed."""
    counter = counter_of(await reader.get(COUNTER_KEY))
    if counter is None:
        return None
    timestamps = [max(timestamp, counter.floor) for timestamp in timestamps]
    found: dict[Timestamp, Entry] = {}
    page = await up_to_cut(reader, timestamps[0])
    for timestamp in timestamps:
        if page and page[-1].is_cut and page[-1].timestamp < timestamp:
            if due():
                await yield_now()
            page = await up_to_cut(reader, timestamp)
        for entry in page[bisect_left(page, (timestamp,)) :]:
            if entry.is_cut or entry.timestamp == timestamp:
                found[timestamp] = entry
                break
    # A transaction numbered after a cut also commits after it. So if a cut covers the last timestamp, only the
    # unsettled numbers below that cut's can match, and the commits of later ones need not be awaited.
    last = found.get(timestamps[-1])
    end = last.number if last is not None and last.is_cut else counter.next
    commits = await commits_among(reader, [number for number in counter.unsettled if number < end])
    found |= {timestamp: Entry(timestamp, False, number) for number, timestamp in commits.items()}
    return [found[timestamp] for timestamp in timestamps] if found.keys() >= set(timestamps) else None


async def settle(commits: Mapping[int, Timestamp], aborted: Collection[int], transaction: Transaction) -> None:
    """Move outcomes from the counter into the history."""
    await _remove(transaction, [rules.committed_key(number) for number in sorted(commits)])
    counter = await locked_counter(transaction)
    for number in aborted:
        transaction.put(rules.aborted_key(number), PRESENT, blind=True)
    left = {number: txn for number, txn in counter.unsettled.items() if number not in commits and number not in aborted}
    entries = [Entry(timestamp, False, number) for number, timestamp in commits.items()]
    store(transaction, replace(counter, unsettled=left), entries)


async def thin(count: int, horizon: Timestamp, below: int, transaction: Transaction) -> bool:
    """Reduce the next `count` entries to one cut, and return True.

    Do nothing and return False unless their timestamps are at most `horizon` and their numbers are less than `below`.
    """
    seen = counter_of(await transaction.get(COUNTER_KEY))
    page = [] if seen is None else await _page(transaction, rules.history_key(seen.thinned + 1), count)
    highest = max((entry.number for entry in page), default=0)
    if len(page) < count or page[-1].timestamp > horizon or highest >= below:
        return False
    last_cut = max((entry for entry in page if entry.is_cut), default=None)
    aborted = transaction.scan(rules.aborted_key(0), rules.aborted_key(highest))
    keys = [key async for chunk in aborted for key, _ in chunk]
    await _remove(transaction, keys + [entry.key for entry in page if entry != last_cut])
    counter = await locked_counter(transaction)
    store(transaction, replace(counter, oldest=max(counter.oldest, highest), thinned=page[-1].timestamp))
    return True


async def _remove(transaction: Transaction, keys: Sequence[bytes]) -> None:
    """Delete the keys. They are locked first, so that their leader garbage collects the old versions."""
    for row in await transaction.lock(keys, LockStrength.UPDATE, WaitPolicy.BLOCK):
        transaction.delete(row.key)
