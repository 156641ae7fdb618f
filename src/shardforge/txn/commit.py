"""COMMIT: one entry for one shard, two phases for several. Rules R1, R3, R4 and R5 of the package.

    pending commits on every written key -> commit timestamp -> validation ->
        one shard:    Commit
        several:      Prepare in all but the anchor, in parallel; then CommitRecord at the anchor, which
                      carries the anchor's own versions; answer; then Resolve, and Forget when all resolved

Writes too many for one command go in several Prepares, the anchor's too, also when there is one shard only. What was
streamed is intents already (`streamed`): it is marked, validated and resolved with the rest. Rows that come in files
(`loaded`) are intents between validation and the decision, and versions before the answer.

With asynchronous replication COMMIT is answered when the entry that decides is durable in its leader's own log; pending
commits and locks stay until it is applied, as ever. What touches the catalog waits for that too.

The steps are callbacks of the shards' logs, not a task: once a commit may have been proposed, nothing that
happens to the session stops it, and locks and pending commits go exactly when the outcome is known. The anchor is
the shard with the most writes: those need no intents.

Invariant: from the moment the timestamp is drawn until the outcome is applied, every written key carries
this transaction's pending commit, in the term that the entry names.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING

from shardforge.errors import ConsensusError, TransactionError, disk_full, serialization_failure
from shardforge.ids import META_SHARD, Timestamp
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.keytables import KEYS_MAX
from shardforge.scheduler.yielding import run_preemptible, yield_now
from shardforge.shard.command import Commit, CommitRecord, Forget, KeyValue, Outcome, Prepare
from shardforge.shard.pending import Pending, PendingCommit
from shardforge.shard.weights import fits_one_command, size_of
from shardforge.storage.damage import DamageError
from shardforge.txn.bulk.loaded import link, reserve, stage
from shardforge.txn.bulk.streamed import PIECES_UNDER_WAY, Streamed, keys_of
from shardforge.txn.commit_part import CommitPart
from shardforge.txn.participant import PLACE_BYTES, Participant
from shardforge.txn.resolution import Resolution, unresolved_gone
from shardforge.txn.rows import HeldLock
from shardforge.txn.transaction import Transaction
from shardforge.txn.validation import validate_reads

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator

_log = logging.getLogger("shardforge.txn")


def unknown_outcome() -> TransactionError:
    """The error of a commit that may or may not have happened."""
    return TransactionError(
        "the outcome of the commit is unknown",
        "40003",
        hint="Check whether the transaction's effects are there before retrying it.",
    )


LARGE = 4_000
"""Writes of a transaction whose commit lets others run between its steps."""
STEP = 1_000
"""One step looks at this many keys, and one command has as many: a few milliseconds of work."""


class CommitProcess:
    """One transaction's way from COMMIT to its outcome."""

    __slots__ = (
        "_anchor",
        "_coordinator",
        "_done",
        "_failed",
        "_fits_record",
        "_full",
        "_parts",
        "_timestamp",
        "_transaction",
        "_waiting",
        "large",
    )

    def __init__(self, coordinator: Coordinator, transaction: Transaction) -> None:
        self._coordinator = coordinator
        self._transaction = transaction
        self._timestamp = Timestamp(0)
        self._waiting = 0
        self.large = transaction.streamed is not None or len(transaction.writes.values) > LARGE
        self._anchor = b""
        self._failed: Outcome | None = None
        self._full = ""
        """The disks that were full when a shard refused: taking the intents back may make room again."""
        self._parts: list[CommitPart] = []
        self._fits_record = True
        self._done: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()

    async def run(self) -> None:
        """Commit, or raise 40001, 40003 or 53100."""
        large, reserved = self.large, Timestamp(0)
        try:
            if large:  # each step takes a while: heartbeats must not wait for all of them
                reserved = await reserve(self._coordinator, self._transaction)
                await self._begin_large(reserved)
            else:
                self._split(self._transaction.writes.values.items())
                self._choose_anchor()
                for part in self._parts:
                    keys = [key for key, _ in part.writes]
                    self._open_commit(part, PendingCommit(self._transaction.id, self._transaction.floor, keys))
                    self._extend_commit(part, keys)
                for part in self._prepared_parts:
                    part.cut(part.writes)
            if not reserved or self._coordinator.oracle.last >= reserved:
                drawn = self._coordinator.oracle.try_next()
                reserved = drawn or await self._coordinator.oracle.next()
            self._timestamp = reserved
            for part in self._parts:
                part.current_commit().timestamp = self._timestamp
            await self._validate_whole()
            if large:
                await yield_now()
                streamed = self._transaction.streamed
                if streamed is not None and streamed.source is not None:
                    await stage(self._coordinator, self._transaction, streamed, self._timestamp)
        except BaseException:
            if large:
                self._decided_as(committed=False)
                self._transaction.unlocking = self._coordinator.spawn(self._withdraw_large())
            else:
                self._end(Outcome.REFUSED)
            raise
        if self._prepared_parts:
            self._prepare()
        else:
            self._commit_one_shard()
        outcome = await self._done
        if outcome is Outcome.REFUSED:
            full = self._full or self._coordinator.full
            raise disk_full(full) if full else serialization_failure()
        if outcome is Outcome.UNKNOWN:
            raise unknown_outcome()

    # ---- pending commits, validation -----------------------------------------------------------------------

    async def _begin_large(self, reserved: Timestamp) -> None:
        """Set the pending commits, letting others run. `reserved`: the timestamp, if there is one already.

        Who meets a pending commit that is not complete waits for it as for any other.
        """
        self._timestamp = reserved
        left = iter(self._transaction.writes.values.items())
        while portion := list(islice(left, STEP)):
            self._split(portion)
            await yield_now()
        if self._transaction.streamed is not None:
            await self._split_streamed(self._transaction.streamed)
        self._choose_anchor()
        for part in self._parts:
            written = await run_preemptible(keys_of, part.writes)
            commit = await run_preemptible(part.large_commit, self._transaction.id, self._transaction.floor, written)
            await unresolved_gone(part.participant, written)
            self._open_commit(part, commit)
            keys = commit.keys
            for start in range(0, len(keys), STEP):
                self._extend_commit(part, keys[start : start + STEP])
                await yield_now()
        for part in self._prepared_parts:
            if part.streamed or part.loaded or len(part.writes) > KEYS_MAX:
                part.values = None
            for start in range(0, len(part.writes), STEP):
                part.cut(part.writes[start : start + STEP])
                await yield_now()

    async def _withdraw_large(self) -> None:
        """Withdraw a large commit of which only intents were ordered: take off its pending commits, yielding, and then
        its locks.
        """
        for part in self._parts:
            if part.commit is not None:
                pending, commit = part.participant.pending, part.current_commit()
                await _released(pending, commit, commit.keys)
                pending.close(commit)
        self._coordinator.abandon(self._transaction)

    def _split(self, writes: Iterable[KeyValue]) -> None:
        """Each write to the part of its shard."""
        shard_of = self._coordinator.router.shard_of
        parts = {part.participant.replica.id: part for part in self._parts}
        for write in writes:
            participant = shard_of(write[0])
            shard = participant.replica.id
            part = parts.get(shard)
            if part is None:
                part = parts[shard] = CommitPart(participant)
                if self.large:
                    part.writes = Pile()
                self._parts.append(part)
            part.writes.append(write)

    async def _split_streamed(self, streamed: Streamed) -> None:
        """Each key of an intent to the part of its shard, which has to be led as it was then (rule R1)."""
        shard_of = self._coordinator.router.shard_of
        parts = {part.participant: part for part in self._parts}
        for participant, term in streamed.terms.items():
            if participant.term != term:
                raise serialization_failure()
            if participant not in parts:
                parts[participant] = CommitPart(participant)
                self._parts.append(parts[participant])
            parts[participant].streamed, parts[participant].loaded = Pile(), Pile()
        values = self._transaction.writes.values
        left = iter(streamed.order)
        while portion := list(islice(left, STEP)):
            for key in portion:
                if key not in values:
                    part = parts.get(shard_of(key))
                    if part is None:
                        raise serialization_failure()
                    part.streamed.append(key)
            await yield_now()
        left = iter(streamed.loaded)
        while portion := list(islice(left, STEP)):
            for key in portion:
                part = parts.get(shard_of(key))
                if part is None:
                    raise serialization_failure()
                part.loaded.append(key)
                part.places.add(key[:PLACE_BYTES])
            await yield_now()

    def _choose_anchor(self) -> None:
        """The shard with a large value, or with most writes: they need no intents where they fit one command."""
        streamed = self._transaction.streamed
        if streamed is not None:
            home = self._coordinator.router.shard_of(streamed.anchor)
            self._parts.sort(key=lambda part: part.participant is not home)
            self._anchor, self._fits_record = streamed.anchor, False
            return
        if len(self._parts) > 1:
            self._parts.sort(key=lambda part: (not part.has_large_value(), -len(part.writes)))
        first = self._parts[0].writes
        self._anchor, self._fits_record = first[0][0], fits_one_command(first)

    def _open_commit(self, part: CommitPart, commit: PendingCommit) -> None:
        if not part.term:
            raise ConsensusError(f"shard {part.participant.replica.id} has no leader")
        if (part.streamed or part.loaded) and commit.txn in part.participant.pending.commits:
            raise serialization_failure()  # a leader was lost and came back
        part.commit = commit
        commit.timestamp = self._timestamp  # if reserved: nobody reads at it before all keys have their pending commit
        part.participant.pending.open(commit)

    def _extend_commit(self, part: CommitPart, keys: Sequence[bytes]) -> None:
        assert part.commit is not None, "it is open"
        if not part.participant.pending.extend(part.commit, keys):
            raise serialization_failure()

    async def _validate_whole(self) -> None:
        """Validate; where damaged files keep that from being told, again when they are repaired."""
        while True:
            found: DamageError | None = None
            try:
                await self._validate()
            except DamageError as damage:
                found = damage
            if found is None:
                return
            damaged = [one for one in self._coordinator.router.shards if one.damaged]
            try:
                for participant in damaged:
                    await participant.replaced(found)
            except DamageError:
                damaged = []
            if not damaged:
                raise serialization_failure() from found

    async def _validate(self) -> None:
        """Waits only for shards that are led by another node, or where leadership changed."""
        transaction = self._transaction
        await self._validate_locks()
        if transaction.reads is not None and transaction.snapshot:
            router = self._coordinator.router
            await validate_reads(router, transaction.reads, transaction.id, transaction.snapshot, self._timestamp)
        for part in self._parts:
            if part.participant.term != part.term:
                raise serialization_failure()

    async def _validate_locks(self) -> None:
        """Rule R4, and R3 for rows locked but not written.

        A lock that was held without a break in the leader's memory vouches for its row; where the leader
        changed, the version that was seen has to be the newest still, and the row be locked again: otherwise whoever
        locked it there meanwhile would vouch for a version that is the newest no more.
        """
        transaction = self._transaction
        broken: list[tuple[bytes, HeldLock]] = []
        locks = iter(transaction.locks.items())
        while portion := list(islice(locks, STEP)):
            broken += [(key, held) for key, held in portion if held.term != held.participant.term]
            if self.large or len(portion) == STEP:
                await yield_now()
        for key, held in broken:
            participant = self._coordinator.router.shard_of(key)
            if not participant.term:
                raise serialization_failure()
            if not await participant.version_unchanged(key, held.version, transaction.id):
                raise serialization_failure()
            if not participant.locks.acquire(key, transaction.id, held.strength):
                raise serialization_failure()

    # ---- one shard -------------------------------------------------------------------------------

    def _commit_one_shard(self) -> None:
        part = self._parts[0]
        transaction = self._transaction
        command = Commit(transaction.id, self._timestamp, part.term, part.writes, transaction.number)
        part.participant.propose(command, self._end, self._on_stored())

    # ---- several shards --------------------------------------------------------------------------

    def _prepare(self) -> None:
        parts = self._prepared_parts
        self._waiting = sum(len(part.pieces) for part in parts)  # before the first: a stopped replica answers at once
        if not self._waiting:
            self._decide()
        for part in parts:
            part.unsent = iter(part.pieces)
        for part in parts:
            for _ in range(PIECES_UNDER_WAY):
                self._prepare_next(part)

    def _prepare_next(self, part: CommitPart) -> None:
        """Order the next of a shard's pieces: others' commands can come between them."""
        writes = next(part.unsent, None)
        if writes is not None:
            transaction = self._transaction
            command = Prepare(transaction.id, self._timestamp, transaction.floor, part.term, self._anchor, writes)
            part.participant.propose(command, self._on_prepared(part))

    @property
    def _prepared_parts(self) -> list[CommitPart]:
        """The shards that get intents: all but the anchor, unless its writes are too many for one command."""
        return self._parts[1:] if self._fits_record else self._parts

    def _on_prepared(self, part: CommitPart) -> Callable[[Outcome], None]:
        def prepared(outcome: Outcome) -> None:
            self._waiting -= 1
            if outcome is Outcome.APPLIED:
                part.prepared = True
            else:
                self._failed = outcome
            if self._failed is None:
                self._prepare_next(part)
            else:
                self._waiting -= sum(1 for _ in part.unsent)  # they are not ordered any more
            if self._waiting == 0:
                if self._failed is None:
                    self._decide()
                else:
                    self._abort()

        return prepared

    def _decide(self) -> None:
        prepared = self._prepared_parts
        for part in prepared:
            part.current_commit().values = part.values
        anchor = self._parts[0]
        command = CommitRecord(
            self._transaction.id,
            self._timestamp,
            anchor.term,
            self._anchor,
            tuple(part.participant.replica.id for part in prepared),
            anchor.writes if self._fits_record else (),
            self._transaction.number,
        )
        anchor.participant.propose(command, self._decided, self._on_stored())

    def _decided(self, outcome: Outcome) -> None:
        if outcome is Outcome.REFUSED:
            self._abort()
            return
        if outcome is Outcome.APPLIED:
            streamed = self._transaction.streamed
            if streamed is not None and streamed.files:
                self._transaction.unlocking = self._coordinator.spawn(self._end_loaded(streamed.files))
                return
            if self.large:
                for part in self._prepared_parts:
                    part.current_commit().committed = True
                self._transaction.unlocking = self._coordinator.spawn(self._end_large())
                return
            self._resolve()
        self._end(outcome)

    async def _end_loaded(self, files: Mapping[Participant, Sequence[bytes]]) -> None:
        """End a commit with loaded files, once the engines have them. Readers of their keys wait until then."""
        for part in self._prepared_parts:
            found = files.get(part.participant)
            if found and not await link(part.participant, self._transaction.id, self._timestamp, found):
                part.lost = True
            else:
                part.current_commit().committed = True
        self._coordinator.oracle.reach(self._timestamp)
        await self._end_large()

    async def _end_large(self) -> None:
        """Show the outcome at once; the rest takes a while, and lets others run between its steps."""
        if self._coordinator.feeds:
            written = self._transaction.written()
            while portion := [key for key, _ in islice(written, STEP)]:
                self._coordinator.tell(portion, self._timestamp)
                await yield_now()
        if self._fits_record:  # the anchor's versions came with the record
            anchor = self._parts[0]
            anchor.participant.pending.remove(anchor.current_commit())
        for part in self._prepared_parts:
            part.current_commit().settle()
        self._decided_as(committed=True)
        if not self._done.done():
            self._answer(Outcome.APPLIED)
        await yield_now()
        for part in self._prepared_parts:
            if part.loaded and not part.lost:
                await self._release_loaded(part)
        self._resolve()
        await self._coordinator.end_large(self._transaction, self._timestamp)

    async def _release_loaded(self, part: CommitPart) -> None:
        """The engine has these rows."""
        commit = part.current_commit()
        await _released(part.participant.pending, commit, part.loaded)
        commit.keys = commit.intents

    def _resolve(self) -> None:
        """The decision is durable: show it, and let the intents become versions in the background."""
        self._waiting = len(self._prepared_parts)
        parts = [part for part in self._prepared_parts if not part.lost]
        for part in parts:
            part.current_commit().committed = True
        for part in parts:
            self._begin_resolution(part, self._timestamp, self._resolved)

    def _begin_resolution(self, part: CommitPart, timestamp: Timestamp, end: Callable[[bool], None]) -> None:
        assert part.commit is not None, "pending commits are set before anything is proposed"
        streamed, intents = self._transaction.streamed, part.commit.intents
        average = size_of(part.writes[:STEP]) // max(1, min(STEP, len(part.writes)))
        if streamed is not None:
            average = max(average, streamed.size // max(1, len(streamed.order)))
        Resolution(part.participant, self._transaction.id, timestamp, intents, end, average).begin()

    def _resolved(self, done: bool) -> None:
        """Forget the record once no intent refers to it; the successor of a replica that stopped finds it otherwise."""
        self._waiting -= done
        if self._waiting == 0:
            # The record is where the key is by now (rule R5).
            home = self._coordinator.router.shard_of(self._anchor)
            home.defer(Forget(self._transaction.id, self._anchor), _ignore)

    def _abort(self) -> None:
        """No commit record can be written any more: take the intents back, then answer."""
        self._full = self._coordinator.full
        prepared = [part for part in self._prepared_parts if part.prepared]
        self._waiting = len(prepared)
        if not prepared:
            self._end(Outcome.REFUSED)
        for part in prepared:
            self._begin_resolution(part, Timestamp(0), self._taken_back)

    def _taken_back(self, _: bool) -> None:
        self._waiting -= 1
        if self._waiting == 0:
            self._end(Outcome.REFUSED)

    # ---- the end ---------------------------------------------------------------------------------

    def _on_stored(self) -> Callable[[], None] | None:
        """The callback for when the leader has the decision durable: with asynchronous replication, it answers the
        client.
        """
        if not self._coordinator.asynchronous:
            return None
        if any(part.loaded or part.participant.replica.id == META_SHARD for part in self._parts):
            return None  # rows that come in files are not there before the link
        return self._answer_early

    def _answer_early(self) -> None:
        """Where another leadership has begun meanwhile, the entry may be refused: its outcome is waited for."""
        if self._done.done() or any(part.participant.term != part.term for part in self._parts):
            return
        self._answer(Outcome.APPLIED)

    def _end(self, outcome: Outcome) -> None:
        """Take off pending commits and locks, and answer.

        A pending commit that is committed stays until its intents are resolved. With an unknown outcome nobody can
        settle the pending commits before a restart, so readers that need them are refused.
        """
        for part in self._parts:
            if part.commit is None:
                continue
            commit = part.current_commit()
            if commit.committed:
                commit.settle()
            elif outcome is Outcome.UNKNOWN:
                commit.strand()
            else:
                part.participant.pending.remove(commit)
        if outcome is Outcome.APPLIED:
            self._coordinator.committed(self._transaction, self._timestamp)
        if outcome is Outcome.UNKNOWN:
            self._coordinator.doubt(self._timestamp)
        if outcome is Outcome.REFUSED:
            self._coordinator.abandon(self._transaction)
        else:
            self._coordinator.finish(self._transaction)
        if outcome is not Outcome.UNKNOWN:
            self._decided_as(committed=outcome is Outcome.APPLIED)
        if not self._done.done():
            self._answer(outcome)
        elif outcome is not Outcome.APPLIED and not self._done.cancelled():
            _log.warning("a commit that was answered before a majority had it may be lost")

    def _answer(self, outcome: Outcome) -> None:
        if outcome is Outcome.APPLIED and self._timestamp > self._coordinator.answered:
            self._coordinator.answered = self._timestamp
        self._done.set_result(outcome)

    def _decided_as(self, *, committed: bool) -> None:
        transaction = self._transaction
        transaction.undecided, transaction.committed = False, committed
        if transaction.on_end is not None:
            transaction.on_end(committed)


async def _released(pending: Pending, commit: PendingCommit, keys: Sequence[bytes]) -> None:
    for start in range(0, len(keys), STEP):
        pending.release(commit, keys[start : start + STEP])
        await yield_now()


def _ignore(_: Outcome) -> None:
    """A lost Forget is found again by the next leader's sweep."""
