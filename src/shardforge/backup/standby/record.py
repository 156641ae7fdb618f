"""Defines a standby cluster's *record*: the metadata row with the location of the primary's backups, and the progress.

Any process can read or create the record. The job that applies the primary's backups (`follower`) advances it in
*steps*, each of which applies one backup. A *comparison* is a step that checks all rows against the backup, instead of
applying only its changes. There are two metadata keys:

    standby record      exists while the cluster is a standby
    standby promoted    the *last record*: a copy kept from a promotion until the cluster is demoted or follows again

Every change to either row locks the record first. The record advances in the transaction that applies a backup.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from shardforge.backup.retries import patient
from shardforge.backup.state import shown
from shardforge.encoding.keys import meta_key
from shardforge.errors import QueryError
from shardforge.ids import Timestamp
from shardforge.sql.catalog.stored_rows import put_locked
from shardforge.txn.coordinator import Coordinator, Transaction
from shardforge.txn.internal import transact

if TYPE_CHECKING:
    from shardforge.backup.archive import Backup
    from shardforge.sql.catalog.store import CatalogStore
    from shardforge.sql.session.instance import Instance

RECORD_KEY: Final = meta_key("standby", "record")
PROMOTED_KEY: Final = meta_key("standby", "promoted")
_POLL_SECONDS: Final = 0.1
_ABANDONED: Final = b"mixed"
"""The `position` that encodes `Stage.ABANDONED`, in the form that release 0.5.0 reads."""


class Stage(Enum):
    """Describes which rows a standby stores in addition to the visible ones. `Record`'s methods are the transitions."""

    EMPTY = auto()
    """The standby has no rows yet."""
    LANDING = auto()
    """The rows of the timestamp `landing` are being ingested as files. No query reads them until their step commits."""
    ABANDONED = auto()
    """An ingestion was abandoned, so no more files arrive. Some of its rows may be stored."""
    PURGING = auto()
    """A comparison has dropped tables whose numbers later backups may reuse. No step starts until they are purged."""
    SETTLED = auto()
    """The standby stores the state at `applied`, and nothing later."""


class Record(msgspec.Struct, frozen=True):
    """The state of a standby. Times are the primary's, in microseconds since 1970, or 0 for none."""

    place: str
    """The path or URL of the destination with the primary's backups."""
    key_file: str = ""
    """A path on the nodes. Empty if the backups are not encrypted."""
    delay_seconds: float = 0.0
    promoting: bool = False
    promote_to_us: int = 0
    """The target time of a promotion, or 0 for the newest recovery point."""
    applied: Timestamp = Timestamp(0)
    """The standby has the primary's commits up to this timestamp of the primary. 0 if nothing is visible yet."""
    applied_us: int = 0
    newest_us: int = 0
    """The time of the newest backup seen at the destination."""
    error: str = ""
    """The error of the last attempt. Empty if it succeeded."""
    cluster: str = ""
    """The id of the cluster whose backups the standby follows."""
    landing: Timestamp = Timestamp(0)
    """The timestamp whose rows are being ingested ahead of a step's commit."""
    position: bytes = b""
    """The key up to which those rows have been ingested."""
    begun_us: int = 0
    """When the cluster began to follow, by its own clock."""

    # A record of release 0.5.0 lacks the following fields.
    witness: Timestamp = Timestamp(0)
    """The end timestamp of the last backup that rows were taken from."""
    verified_as: str = ""
    """The standby's own cluster id at the time it was empty or last compared all rows. `recover` changes that id."""
    resync: bool = False
    """Whether an operator has requested a comparison, which may also move the standby to an earlier timestamp."""
    purging: bool = False
    compared: str = ""
    compared_us: int = 0
    """The reason and the recovery point of the last comparison."""
    newest: Timestamp = Timestamp(0)
    """The timestamp of `newest_us`."""
    promote_now: bool = False
    lacking: tuple[str, ...] = ()
    """The primary's replication slots and subscriptions, which a promotion loses. Set only in the last record."""

    @property
    def stage(self) -> Stage:
        """The stage that the stored fields encode."""
        if self.landing > self.applied:
            return Stage.ABANDONED if self.position == _ABANDONED else Stage.LANDING
        if not self.applied:
            return Stage.EMPTY
        return Stage.PURGING if self.purging else Stage.SETTLED

    @property
    def forfeits(self) -> bool:
        """Whether an operator has accepted the loss of everything that the standby lacks (`promote --now`).

        Release 0.5.0 expresses this by setting the target to the applied time.
        """
        return self.promoting and (self.promote_now or (not self.witness and 0 < self.promote_to_us <= self.applied_us))

    def begin_landing(self, backup: Backup, at: Timestamp) -> Record:
        """Return the record that allows a backup's rows at `at` to be ingested."""
        return replace(self, cluster=backup.cluster or self.cluster, witness=backup.until, landing=at, position=b"")

    def abandon_landing(self) -> Record:
        """Return the record that stops the ingestion of files."""
        return replace(self, position=_ABANDONED)

    def advance(self, backup: Backup, at: Timestamp, time_us: int) -> Record:
        """Return the record that commits together with a backup's rows at `at`. It ends any ingestion."""
        return replace(self.begin_landing(backup, at), applied=at, applied_us=time_us, purging=False, error="")

    def verify(self, cluster_id: str, reason: str) -> Record:
        """Return the record of a standby that has just advanced by a comparison."""
        compared = replace(self, compared=reason, compared_us=self.applied_us)
        return replace(compared, verified_as=cluster_id, resync=False, purging=True)


DEMOTION_UNDONE: Final = Record("")
"""The placeholder that is stored as the last record when `promote` undoes a demotion.

Such a promotion only re-enables writes. The placeholder makes it idempotent.
"""

_decoder: Final = msgspec.msgpack.Decoder(Record)


def record_in(stored: bytes | None) -> Record | None:
    """Decode a stored record."""
    return None if stored is None else _decoder.decode(stored)


async def read_record(coordinator: Coordinator) -> Record | None:
    """Read the record. Returns None if the cluster is not a standby. Raises DatabaseError."""
    return record_in(await coordinator.read_latest(RECORD_KEY))


async def read_promoted(coordinator: Coordinator) -> Record | None:
    """Read the last record. Returns None if the cluster was not promoted. Raises DatabaseError."""
    return record_in(await coordinator.read_latest(PROMOTED_KEY))


async def locked_record(transaction: Transaction) -> Record | None:
    """Lock the record and return it."""
    return record_in((await transaction.claim(RECORD_KEY))[1])


def write_record(transaction: Transaction, record: Record) -> None:
    """Replace the record. Call `locked_record` first."""
    transaction.put(RECORD_KEY, msgspec.msgpack.encode(record))


async def end_record(transaction: Transaction, record: Record) -> None:
    """Remove the record, so that the cluster is no longer a standby. Call `locked_record` first."""
    await put_locked(transaction, {RECORD_KEY: None, PROMOTED_KEY: msgspec.msgpack.encode(record)})


async def write_promoted(transaction: Transaction, last: Record | None) -> None:
    """Replace or remove the last record. Call `locked_record` first."""
    await put_locked(transaction, {PROMOTED_KEY: None if last is None else msgspec.msgpack.encode(last)})


async def begin_following(
    instance: Instance, place: str, key_file: str = "", delay_seconds: float = 0.0, resync_with: Backup | None = None
) -> Record:
    """Make an empty cluster a standby, or update a standby's destination, key file and delay.

    With `resync_with`, a standby switches to the cluster of that backup and compares all rows. Raises QueryError 55000
    if the cluster is not empty, or is being promoted.
    """

    async def begin(transaction: Transaction) -> Record:
        record = await locked_record(transaction)
        if record is None:
            await instance.catalog.catch_up()
            check_empty(instance.catalog)
            await write_promoted(transaction, None)
        elif record.promoting:
            raise QueryError("this standby is being promoted", "55000")
        if record is None or (record.stage is Stage.EMPTY and record.place != place):
            record = Record(place, begun_us=instance.clock.wall_us(), verified_as=instance.cluster_id)
        elif resync_with is not None and record.stage is not Stage.EMPTY:
            newest, newest_us = resync_with.until, resync_with.time_us
            record = replace(record, resync=True, cluster=resync_with.cluster, newest=newest, newest_us=newest_us)
        record = replace(record, place=place, key_file=key_file, delay_seconds=delay_seconds)
        write_record(transaction, record)
        return record

    return await transact(instance.store.coordinator, begin)


def check_empty(catalog: CatalogStore) -> None:
    """Raise QueryError 55000 if a database has an object that the first backup would replace."""
    for database in catalog.databases():
        if any(change.kind != "schema" for change in catalog.contents(database.name)):
            message = f'a standby must start as an empty cluster, but database "{database.name}" is not empty'
            raise QueryError(message, "55000", hint="Start a new cluster.")


async def ask_promotion(coordinator: Coordinator, to_us: int = 0, *, now: bool = False) -> None:
    """Request a promotion. The standby first applies the backups up to `to_us`, all for 0, or none with `now`.

    The request is idempotent, and does nothing if the record no longer exists. Raises QueryError 22023 if the standby
    is already past that time, and 55000 for `now` if it has not applied a backup yet.
    """

    async def ask(transaction: Transaction) -> None:
        record = await locked_record(transaction)
        if record is None:
            return
        if now and not record.applied:
            hint = "Leave out --now to wait for it."
            raise QueryError("the standby has not applied its first backup yet", "55000", hint=hint)
        if 0 < to_us < record.applied_us:
            message = f"the standby is already past that time: it has the commits up to {shown(record.applied_us)}"
            hint = (
                "If the primary has been demoted since that time, later backups have no other commits:"
                " leave out --to. To go back to an earlier state, restore the backups into another cluster."
            )
            raise QueryError(message, "22023", hint=hint)
        target_us = record.applied_us if now else to_us
        write_record(transaction, replace(record, promoting=True, promote_to_us=target_us, promote_now=now, error=""))

    await transact(coordinator, ask)


async def wait_for_promotion(instance: Instance) -> Record:
    """Wait for the promotion to finish, and return the last record. Its `applied_us` is the cluster's recovery point.

    Raises QueryError 55000 if the cluster is not a standby, or if the promotion was aborted, in which case it keeps
    following.
    """
    coordinator = instance.store.coordinator
    while (record := await patient(lambda: read_record(coordinator))) is not None:
        if not record.promoting:
            hint = "It keeps following, and can be promoted again."
            if record.applied:
                hint += f" With --now it accepts writes immediately, with the commits up to {shown(record.applied_us)}."
            reason = record.error or "the promotion was aborted"
            raise QueryError(f"the standby is not promoted: {reason}", "55000", hint=hint)
        await instance.clock.sleep(_POLL_SECONDS)
    last = await patient(lambda: read_promoted(coordinator))
    if last is None:
        raise QueryError("this cluster is not a standby", "55000")
    return last
