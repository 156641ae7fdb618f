"""Stores the progress of subscriptions in meta shard rows, which commit together with the data that they describe.

    s applied <subscription>               the position up to which all changes are applied
    s subscribed <subscription> <table>    the position at which the table was copied

All positions refer to the source's log.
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
_HEARD_US: Final = 3_000_000
"""An idle stream counts as current for this long after a message. The worker requests a keepalive each second."""


class Applied(msgspec.Struct, frozen=True):
    """The durable state of a subscription."""

    position: int = 0
    error: str | None = None
    """The error that ended the last attempt, if nothing was applied since."""
    updates_missing: int = 0
    deletes_missing: int = 0
    """The numbers of changes that matched no row. A worker of release 0.6.0 resets both counts."""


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
        """The age of the newest applied state of the source, or None until the stream has reported a time."""
        if not self.applied_us:
            return None
        return 0 if self.at_rest and now_us - self.received_us < _HEARD_US else max(now_us - self.applied_us, 0)


@dataclass(slots=True)
class Attempts:
    """The state that a subscription's worker keeps across reconnections."""

    applied_us: int
    """The last `Receiving.applied_us`, or the time at which the worker started."""
    errors: int = 0
    pause_at: int = 0
    pause_ends_ns: int = 0
    """Until this time, the worker does not apply transactions that commit at or after `pause_at`."""
    paused_before: int = 0
    """The commit position of the last transaction that was held back. All earlier ones are applied."""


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
