"""Rows that become files when their transaction commits: those of a large COPY, beside rows that others use.

Somebody else has the rows (`sql.bulk`). The transaction knows their keys, has locked them and set pending commits on
them, as on any others. What differs is what lies between its timestamp and the end:

    timestamp -> files of versions of that time -> PrepareFile and the pieces, in each shard -> CommitRecord -> Link

The timestamp is reserved before: the others are below it until the files are linked, so who reads at one of them does
not wait. Only who comes when it took longer than expected does, and who wants one of the new keys as it is now.

A file is one intent, on its first key, so a crash leaves an orphan that the resolver settles (rule R5). Until a file is
linked the engine has none of its rows, so readers of its keys wait for that.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from shardforge.errors import serialization_failure
from shardforge.ids import Timestamp, TxnId
from shardforge.ports import Blocking
from shardforge.shard.command import Link, Outcome, PrepareFile, file_name
from shardforge.txn.bulk.pieces import RefusedError, SortedFile, count_of, remove, send
from shardforge.txn.participant import Participant
from shardforge.txn.timestamps import WINDOW_US

if TYPE_CHECKING:
    from shardforge.txn.bulk.streamed import Streamed
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.transaction import Transaction


UNREAD: Final = b""
"""The value that the transaction reads under the key of such a row: the row is there, and its values are elsewhere."""
AHEAD_MIN_US: Final = 300_000
AHEAD_A_KEY_US: Final = 4
"""Making files and sending them takes so long, from the first pending commit to the last link."""
AHEAD_MAX_US: Final = WINDOW_US // 2
"""The oracle's window reaches so far at any time."""


class Source(NamedTuple):
    """The holder of the rows."""

    write: Callable[[Timestamp, Sequence[bytes]], Awaitable[Sequence[SortedFile]]]
    """Writes them all as files of versions of that time, none of which has keys on both sides of a boundary."""
    blocking: Blocking


async def reserve(coordinator: Coordinator, transaction: Transaction) -> Timestamp:
    """A timestamp for rows that come as files, after all that will be given while they are made; 0: there is none."""
    streamed = transaction.streamed
    if streamed is None or streamed.source is None:
        return Timestamp(0)
    distance = AHEAD_MIN_US + AHEAD_A_KEY_US * len(streamed.loaded)
    return await coordinator.oracle.reserve(min(distance, AHEAD_MAX_US)) or Timestamp(0)


async def stage(coordinator: Coordinator, transaction: Transaction, streamed: Streamed, timestamp: Timestamp) -> None:
    """Have the rows written, and sent to their shards. Raises: TransactionError 40001, StorageError."""
    source = streamed.source
    assert source is not None, "it has the rows"
    boundaries = sorted(participant.descriptor.span.start for participant in streamed.terms)
    txn, anchor = transaction.id, streamed.anchor
    for file in await source.write(timestamp, boundaries):
        participant = coordinator.router.shard_of(file.first)
        term = streamed.terms.get(participant, 0)
        if not term or participant.term != term:
            raise serialization_failure()
        streamed.files.setdefault(participant, []).append(file.first)
        count = await count_of(source.blocking, file.path)
        prepared = PrepareFile(txn, timestamp, transaction.floor, term, anchor, file.first, file.last, count)
        if await participant.ordered(prepared) is not Outcome.APPLIED:
            raise serialization_failure()
        try:
            await send(participant, source.blocking, file.path, file_name(file.first, txn))
        except RefusedError as error:
            coordinator.check_room()
            raise serialization_failure() from error
        await remove(source.blocking, file.path)


async def link(participant: Participant, txn: TxnId, timestamp: Timestamp, files: Sequence[bytes]) -> bool:
    """Let the shard have the rows of a committed transaction's files. False: the shard's next leader finds them."""
    for first in files:  # one entry each: others' commits pass between them
        if await participant.ordered(Link(txn, timestamp, (first,))) is not Outcome.APPLIED:
            return False
    return True
