"""Defines the progress of logical replication subscriptions, both on disk and in the memory of their workers.

The durable progress is stored in system rows of the meta shard, which commit together with the data that they describe.
Their keys, which start with `s` like all system keys, are:

    s applied <subscription>               the position up to which all changes are applied
    s subscribed <subscription> <table>    the position at which the table was copied

A *position* is an LSN in the log of the *source*, the database that publishes the changes.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import msgspec

from shardforge.encoding.keys import meta_key
from shardforge.sql.catalog.stored_rows import stored_rows
from shardforge.txn.coordinator import Coordinator

NO_SOURCE: Final = "no stream from the source: "
"""The prefix of connection errors. Such an error is cleared when the stream is re-established."""
_IDLE_CURRENT_US: Final = 3_000_000
"""An idle stream counts as current for this long after a message. The worker requests a keepalive each second."""


class Applied(msgspec.Struct, frozen=True):
    """The durable state of a subscription."""

    position: int = 0
    error: str | None = None
    """The error that ended the last attempt, if nothing was applied since."""
    updates_missing: int = 0
    deletes_missing: int = 0
    """The numbers of updates and deletes that matched no row.

    A worker of release 0.6.0 does not know these two fields, so it resets them when it rewrites the row.
    """


class Subscribed(msgspec.Struct, frozen=True):
    """A table of a subscription."""

    table: int
    copied: int | None
    """Transactions that commit at or after this position are not in the copy. None if the table is not yet copied."""


class Receiving(msgspec.Struct):
    """The stream status of a subscription's worker. Times are microseconds since 2000, or 0 for never."""

    subscription: int
    process_id: int = 0
    received: int = 0
    sent_us: int = 0
    received_us: int = 0
    applied: int = 0
    applied_us: int = 0
    """The source's time at `applied`."""
    at_rest: bool = False
    """Whether everything is applied and the source has reported that it has no more changes."""
    copying: list[int] = []

    def lag_us(self, now_us: int) -> int | None:
        """The replication lag: the time since the source was in the state that has been applied here.

        It is 0 if the worker is caught up and has recently heard from the source, and None until the stream has
        reported a time.
        """
        if not self.applied_us:
            return None
        return 0 if self.at_rest and now_us - self.received_us < _IDLE_CURRENT_US else max(now_us - self.applied_us, 0)


@dataclass(slots=True)
class Attempts:
    """The state that a subscription's worker keeps across reconnections.

    This includes a *pause*. A client, such as `shardforge migrate --rehearse`, requests one to stop the subscription at
    a given position, so that it can take matching snapshots of the source and of this cluster
    (`sql.replication.pauses`).
    """

    applied_us: int
    """The last `Receiving.applied_us`, or the time at which the worker started."""
    errors: int = 0
    pause_at: int = 0
    pause_ends_ns: int = 0
    """When the pause expires. Until then, the worker applies no transaction that commits at or after `pause_at`."""
    paused_before: int = 0
    """The commit position of the last transaction that a pause held back. All earlier transactions are applied."""


encode: Final = msgspec.msgpack.Encoder().encode
decode_subscribed: Final = msgspec.msgpack.Decoder(Subscribed).decode


def applied_key(subscription: int) -> bytes:
    """The key of `Applied`."""
    return meta_key("applied", subscription)


def subscribed_key(subscription: int, table: int) -> bytes:
    """The key of `Subscribed`."""
    return meta_key("subscribed", subscription, table)


def decode_applied(data: bytes | None) -> Applied:
    """Decode a subscription's `Applied`. A new subscription has no row yet, so None yields the default."""
    return Applied() if data is None else msgspec.msgpack.decode(data, type=Applied)


async def subscribed_tables(coordinator: Coordinator, subscription: int) -> dict[int, int | None]:
    """`Subscribed.copied` of each table. Some of them may have been dropped."""
    [rows] = await stored_rows(coordinator, meta_key("subscribed", subscription))
    return {one.table: one.copied for one in (decode_subscribed(value) for _, value in rows)}
