"""How far subscriptions are, in rows of the meta shard that are committed with the rows that they tell of.

    s applied <subscription>               the source's position up to which all is applied
    s subscribed <subscription> <table>    the position at which the table was copied

Positions are those of the source's log.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import msgspec

from shardforge.encoding.keys import meta_key
from shardforge.sql.catalog.stored_rows import stored_rows
from shardforge.txn.coordinator import Coordinator

NO_SOURCE: Final = "no stream from the source: "
"""The errors of the connection begin so. They are over when the stream is back."""
_HEARD_US: Final = 3_000_000
"""A worker at rest asks its source for a sign of life each second."""


class Applied(msgspec.Struct, frozen=True):
    """The durable state of a subscription."""

    position: int = 0
    error: str | None = None
    """Why the last attempt has ended, if nothing was applied since."""
    updates_missing: int = 0
    deletes_missing: int = 0
    """How many changes have found no row. A worker of release 0.6.0 resets both counts."""


class Subscribed(msgspec.Struct, frozen=True):
    """A table of a subscription."""

    table: int
    copied: int | None
    """Transactions that commit at this position or later are not in the copy. None: it is still to be copied."""


class Receiving(msgspec.Struct):
    """What the worker of a subscription has heard. Times are microseconds since 2000; 0: never."""

    subscription: int
    process_id: int = 0
    received: int = 0
    sent_us: int = 0
    received_us: int = 0
    applied: int = 0
    applied_us: int = 0
    """The source's time at `applied`."""
    at_rest: bool = False
    """Whether all is applied, and the source has said that it has nothing more."""
    copying: list[int] = []

    def lag_us(self, now_us: int) -> int | None:
        """How old the newest applied state of the source is; None before the stream has told."""
        if not self.applied_us:
            return None
        return 0 if self.at_rest and now_us - self.received_us < _HEARD_US else max(now_us - self.applied_us, 0)


@dataclass(slots=True)
class Attempts:
    """What the worker of a subscription keeps from one connection to the next."""

    applied_us: int
    """The last `Receiving.applied_us`, or the time at which the worker began."""
    errors: int = 0
    pause_at: int = 0
    pause_ends_ns: int = 0
    """Until then, transactions wait that commit at `pause_at` or later."""
    paused_before: int = 0
    """The commit of the last transaction that had to wait. All before it are applied."""


encode: Final = msgspec.msgpack.Encoder().encode
decode_subscribed: Final = msgspec.msgpack.Decoder(Subscribed).decode


def applied_key(subscription: int) -> bytes:
    """The key of `Applied`."""
    return meta_key("applied", subscription)


def subscribed_key(subscription: int, table: int) -> bytes:
    """The key of `Subscribed`."""
    return meta_key("subscribed", subscription, table)


def decode_applied(data: bytes | None) -> Applied:
    """The stored state; a new subscription has none."""
    return Applied() if data is None else msgspec.msgpack.decode(data, type=Applied)


async def subscribed_tables(coordinator: Coordinator, subscription: int) -> dict[int, int | None]:
    """`Subscribed.copied` of each table. Some of them may have been dropped."""
    [rows] = await stored_rows(coordinator, meta_key("subscribed", subscription))
    return {one.table: one.copied for one in (decode_subscribed(value) for _, value in rows)}
