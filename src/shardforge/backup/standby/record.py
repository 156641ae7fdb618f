"""What a standby follows and how far it is. Any process reads and begins it, and the controller's follower moves it.

    s standby record      there while the cluster is a standby
    s standby promoted    the last record, from a promotion until the cluster is demoted or follows again

Whoever changes a row locks the record first. The record moves in the transaction that applies a backup.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from shardforge.backup.patience import patient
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
_LOOK_SECONDS: Final = 0.1
_ABANDONED: Final = b"mixed"
"""The position that stands for `Stage.ABANDONED`, as release 0.5.0 reads it."""


class Stage(Enum):
    """Which rows a standby stores beside those that it shows. The methods of `Record` are the transitions."""

    EMPTY = auto()
    """It has taken no rows yet."""
    LANDING = auto()
    """The rows of the moment `landing` arrive as files. No query reads them until their step commits."""
    ABANDONED = auto()
    """A landing was given up, so no more files arrive. Some of its rows may be there."""
    PURGING = auto()
    """A comparison has dropped tables whose numbers later backups may use. No step begins until their rows are gone."""
    SETTLED = auto()
    """It stores the moment `applied`, and nothing later."""


class Record(msgspec.Struct, frozen=True):
    """The state of a standby. Times are those of the primary, in microseconds since 1970; 0: there is none."""

    place: str
    key_file: str = ""
    """A path on the nodes; empty: the backups are not encrypted."""
    delay_seconds: float = 0.0
    promoting: bool = False
    promote_to_us: int = 0
    """The moment that a promotion wants; 0: the newest one."""
    applied: Timestamp = Timestamp(0)
    """The standby has the primary's commits up to this timestamp of that cluster; 0: it shows nothing yet."""
    applied_us: int = 0
    newest_us: int = 0
    """The time of the newest backup that was seen at the place."""
    error: str = ""
    """Why the last attempt has failed; empty: it has not."""
    cluster: str = ""
    """The id of the cluster whose backups it follows."""
    landing: Timestamp = Timestamp(0)
    """The moment whose rows are landed ahead of a step's commit."""
    position: bytes = b""
    """The key up to which they are there."""
    begun_us: int = 0
    """When the cluster began to follow, by its own clock."""

    # A record of release 0.5.0 lacks the following fields.
    witness: Timestamp = Timestamp(0)
    """The end of the last backup from which rows were taken."""
    verified_as: str = ""
    """The standby's own cluster id when it was empty, or has last compared all rows. `recover` changes that id."""
    resync: bool = False
    """Whether an operator has asked for a comparison, which may also lead to an earlier moment."""
    purging: bool = False
    compared: str = ""
    compared_us: int = 0
    """The reason and the moment of the last comparison."""
    newest: Timestamp = Timestamp(0)
    """The timestamp of `newest_us`."""
    promote_now: bool = False
    lacking: tuple[str, ...] = ()
    """The primary's replication slots and subscriptions, in words. Only the last record has them."""

    @property
    def stage(self) -> Stage:
        """The stage that the stored fields stand for."""
        if self.landing > self.applied:
            return Stage.ABANDONED if self.position == _ABANDONED else Stage.LANDING
        if not self.applied:
            return Stage.EMPTY
        return Stage.PURGING if self.purging else Stage.SETTLED

    @property
    def forfeits(self) -> bool:
        """Whether an operator has given up all that the standby lacks. Release 0.5.0 names its moment instead."""
        return self.promoting and (self.promote_now or (not self.witness and 0 < self.promote_to_us <= self.applied_us))

    def begin_landing(self, backup: Backup, at: Timestamp) -> Record:
        """The record under which the rows of a backup's moment may land."""
        return replace(self, cluster=backup.cluster or self.cluster, witness=backup.until, landing=at, position=b"")

    def abandon_landing(self) -> Record:
        """The record under which no more files land."""
        return replace(self, position=_ABANDONED)

    def advance(self, backup: Backup, at: Timestamp, time_us: int) -> Record:
        """The record that commits with the rows of a backup's moment. It ends any landing."""
        return replace(self.begin_landing(backup, at), applied=at, applied_us=time_us, purging=False, error="")

    def verify(self, cluster_id: str, reason: str) -> Record:
        """The record of a standby that has just advanced by a comparison."""
        compared = replace(self, compared=reason, compared_us=self.applied_us)
        return replace(compared, verified_as=cluster_id, resync=False, purging=True)


CALLED_OFF: Final = Record("")
"""Stands for the last record where a promotion has only allowed writes again, so that it can be asked for twice."""

_decoder: Final = msgspec.msgpack.Decoder(Record)


def record_in(stored: bytes | None) -> Record | None:
    """The record that a row holds."""
    return None if stored is None else _decoder.decode(stored)


async def read_record(coordinator: Coordinator) -> Record | None:
    """The record; None: the cluster is no standby. Raises DatabaseError."""
    return record_in(await coordinator.read_latest(RECORD_KEY))


async def read_promoted(coordinator: Coordinator) -> Record | None:
    """The last record; None: the cluster was not promoted. Raises DatabaseError."""
    return record_in(await coordinator.read_latest(PROMOTED_KEY))


async def locked_record(transaction: Transaction) -> Record | None:
    """The record, which no other transaction can change from now on."""
    return record_in((await transaction.claim(RECORD_KEY))[1])


def write_record(transaction: Transaction, record: Record) -> None:
    """Replace the record, after `locked_record`."""
    transaction.put(RECORD_KEY, msgspec.msgpack.encode(record))


async def end_record(transaction: Transaction, record: Record) -> None:
    """Let the cluster be a standby no more, after `locked_record`."""
    await put_locked(transaction, {RECORD_KEY: None, PROMOTED_KEY: msgspec.msgpack.encode(record)})


async def write_promoted(transaction: Transaction, last: Record | None) -> None:
    """Replace or remove the last record, after `locked_record`."""
    await put_locked(transaction, {PROMOTED_KEY: None if last is None else msgspec.msgpack.encode(last)})


async def begin_following(
    instance: Instance, place: str, key_file: str = "", delay_seconds: float = 0.0, resync_with: Backup | None = None
) -> Record:
    """Make an empty cluster a standby. A standby takes the new place, key file and delay.

    `resync_with`: a standby turns to the cluster of this backup, and compares all rows.
    Raises: QueryError 55000 if the cluster is not empty, or is being promoted.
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
    """Raises: QueryError 55000 if a database has an object that the first backup would replace."""
    for database in catalog.databases():
        if any(change.kind != "schema" for change in catalog.contents(database.name)):
            message = f'a standby begins as an empty cluster, and database "{database.name}" is not empty'
            raise QueryError(message, "55000", hint="Start a new cluster.")


async def ask_promotion(coordinator: Coordinator, to_us: int = 0, *, now: bool = False) -> None:
    """Have the standby apply what there is up to a time, or all of it, or `now` nothing more, and end.

    It may be asked again, and does nothing where the record has ended.
    Raises: QueryError 22023 if the standby has passed that time, 55000 for `now` if it shows nothing yet.
    """

    async def ask(transaction: Transaction) -> None:
        record = await locked_record(transaction)
        if record is None:
            return
        if now and not record.applied:
            hint = "Leave out --now to wait for it."
            raise QueryError("the standby has not applied its first backup yet", "55000", hint=hint)
        if 0 < to_us < record.applied_us:
            message = f"the standby has passed that moment: it has the commits up to {shown(record.applied_us)}"
            hint = (
                "If the primary has been demoted since that moment, later backups have no other commits:"
                " leave out --to. To go back to an earlier state, restore the backups into another cluster."
            )
            raise QueryError(message, "22023", hint=hint)
        wanted_us = record.applied_us if now else to_us
        write_record(transaction, replace(record, promoting=True, promote_to_us=wanted_us, promote_now=now, error=""))

    await transact(coordinator, ask)


async def wait_for_promotion(instance: Instance) -> Record:
    """Return the last record when the promotion has ended. Its `applied_us` is the moment that the cluster has.

    Raises: QueryError 55000 if the cluster is no standby, or the promotion was given up. It goes on following then.
    """
    coordinator = instance.store.coordinator
    while (record := await patient(lambda: read_record(coordinator))) is not None:
        if not record.promoting:
            hint = "It goes on following, and can be promoted again."
            if record.applied:
                hint += f" With --now it takes writes as it is, with the commits up to {shown(record.applied_us)}."
            reason = record.error or "the promotion was given up"
            raise QueryError(f"the standby is not promoted: {reason}", "55000", hint=hint)
        await instance.clock.sleep(_LOOK_SECONDS)
    last = await patient(lambda: read_promoted(coordinator))
    if last is None:
        raise QueryError("this cluster is no standby", "55000")
    return last
