"""What a standby follows and how far it is. Any process reads and begins it, and the controller's follower moves it.

    s standby record      there while the cluster is a standby
    s standby promoted    the last record, from the promotion on

Whoever changes a row locks the record first. The record moves in the transaction that applies a backup.
"""

from __future__ import annotations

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
from shardforge.versions import ClusterVersion

if TYPE_CHECKING:
    from shardforge.sql.catalog.store import CatalogStore
    from shardforge.sql.session.instance import Instance

RECORD_KEY: Final = meta_key("standby", "record")
PROMOTED_KEY: Final = meta_key("standby", "promoted")
_LOOK_SECONDS: Final = 0.1


class Record(msgspec.Struct, frozen=True):
    """The state of a standby. Times are those of the first cluster, in microseconds since 1970; 0: there is none."""

    place: str
    key_file: str = ""
    """A path on the nodes; empty: the backups are not encrypted."""
    delay_seconds: float = 0.0
    promoting: bool = False
    promote_to_us: int = 0
    """The moment that a promotion wants; 0: the newest one."""
    applied: Timestamp = Timestamp(0)
    """The standby has the first cluster's commits up to this timestamp of that cluster; 0: it shows nothing yet."""
    applied_us: int = 0
    newest_us: int = 0
    """The time of the newest backup that was seen at the place."""
    error: str = ""
    """Why the last attempt has failed; empty: it has not."""
    cluster: str = ""
    """The id of the cluster whose backups it follows."""
    landing: Timestamp = Timestamp(0)
    """The moment whose rows are landed ahead of the first commit."""
    position: bytes = b""
    """The key up to which they are there."""


_decoder: Final = msgspec.msgpack.Decoder(Record)


def record_in(stored: bytes | None) -> Record | None:
    """The record that a row holds."""
    return None if stored is None else _decoder.decode(stored)


async def read_record(coordinator: Coordinator) -> Record | None:
    """The record; None: the cluster is no standby. Raises DatabaseError."""
    return record_in(await coordinator.read_latest(RECORD_KEY))


async def locked_record(transaction: Transaction) -> Record | None:
    """The record, which no other transaction can change from now on."""
    return record_in((await transaction.claim(RECORD_KEY))[1])


def write_record(transaction: Transaction, record: Record) -> None:
    """Replace the record, after `locked_record`."""
    transaction.put(RECORD_KEY, msgspec.msgpack.encode(record))


async def end_record(transaction: Transaction, record: Record) -> None:
    """Let the cluster be a standby no more, after `locked_record`."""
    await put_locked(transaction, {RECORD_KEY: None, PROMOTED_KEY: msgspec.msgpack.encode(record)})


async def begin_following(instance: Instance, place: str, key_file: str = "", delay_seconds: float = 0.0) -> Record:
    """Make an empty cluster a standby. A standby of that place takes the new key file and delay.

    Raises: QueryError 55000 if the cluster is not empty, follows another place, or is not upgraded yet.
    """
    coordinator = instance.store.coordinator
    if not coordinator.client.host.gate.allows(ClusterVersion.V0_5):
        hint = "Upgrade all nodes first."
        raise QueryError(f"a standby needs cluster version {ClusterVersion.V0_5.label}", "55000", hint=hint)

    async def begin(transaction: Transaction) -> Record:
        record = await locked_record(transaction)
        if record is None:
            await instance.catalog.catch_up()
            check_empty(instance.catalog)
            await put_locked(transaction, {PROMOTED_KEY: None})
        elif record.promoting:
            raise QueryError("this standby is being promoted", "55000")
        elif record.place != place and (record.applied or record.landing):
            raise QueryError("this cluster is the standby of another place", "55000")
        known = record if record is not None and record.place == place else Record(place)
        record = replace(known, key_file=key_file, delay_seconds=delay_seconds)
        write_record(transaction, record)
        return record

    return await transact(coordinator, begin)


def check_empty(catalog: CatalogStore) -> None:
    """Raises: QueryError 55000 if a database has an object that the first backup would replace."""
    for database in catalog.databases():
        if any(change.kind != "schema" for change in catalog.contents(database.name)):
            message = f'a standby begins as an empty cluster, and database "{database.name}" is not empty'
            raise QueryError(message, "55000", hint="Start a new cluster.")


async def ask_promotion(coordinator: Coordinator, to_us: int = 0) -> None:
    """Have the standby apply what there is up to a time, or all of it, and end. It may be asked again.

    Raises: QueryError 55000 if the cluster is no standby, 22023 if it has passed that time.
    """

    async def ask(transaction: Transaction) -> None:
        record = await locked_record(transaction)
        if record is None:
            raise _no_standby()
        if 0 < to_us < record.applied_us:
            message = f"the standby has passed that moment: it has the commits up to {shown(record.applied_us)}"
            raise QueryError(message, "22023", hint="Restore the backups into another cluster.")
        write_record(transaction, replace(record, promoting=True, promote_to_us=to_us, error=""))

    await transact(coordinator, ask)


async def wait_for_promotion(instance: Instance) -> Record:
    """Return the last record when the promotion has ended. Its `applied_us` is the moment that the cluster has.

    Raises: QueryError 55000 if the promotion was given up. The cluster is still a standby then.
    """
    coordinator = instance.store.coordinator
    while (record := await patient(lambda: read_record(coordinator))) is not None:
        if not record.promoting:
            raise QueryError(f"the standby is not promoted: {record.error or 'nobody has asked for that'}", "55000")
        await instance.clock.sleep(_LOOK_SECONDS)
    last = record_in(await patient(lambda: coordinator.read_latest(PROMOTED_KEY)))
    if last is None:
        raise _no_standby()
    return last


def _no_standby() -> QueryError:
    return QueryError("this cluster is no standby", "55000")
