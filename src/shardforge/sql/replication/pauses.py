"""Pauses a subscription at an LSN of its source, so that a client can compare the two databases.

The client takes a snapshot on the source, pauses the subscription at that snapshot's position, and takes a snapshot
here once the subscription has reached it. Both snapshots then show the same state.

A pause is held in the memory of the subscription's worker and expires, so a client that dies leaves nothing behind. The
worker runs on the controller (the meta shard's leader), so the pause is lost if another node becomes the controller.
The client therefore checks the position again after taking its snapshot. The stored position never decreases, so a
subscription that was at the same position before and after the snapshot was there throughout.
"""

from __future__ import annotations

from typing import Final, Literal

from shardforge.errors import QueryError
from shardforge.rpc.questions import Question
from shardforge.sql.catalog.replication import positions
from shardforge.sql.catalog.replication.descriptors import Subscription
from shardforge.sql.catalog.stored_rows import stored_rows
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.state import SessionState

LEASE_NS: Final = 10_000_000_000
"""How long a pause lasts unless the client renews it."""


async def _pause(instance: Instance, request: tuple[int, int, int]) -> int:
    """Pause the worker if it runs in this process.

    Returns the position before which it has applied everything, or 0 if it does not run here.
    """
    subscription, position, lease_ns = request
    attempts, receiving = instance.attempts.get(subscription), instance.receiving.get(subscription)
    if attempts is None:
        return 0
    attempts.pause_at, attempts.pause_ends_ns = position, instance.clock.monotonic_ns() + lease_ns
    return max(attempts.paused_before, 0 if receiving is None else receiving.applied)


PAUSE: Final = Question("pause_subscription", tuple[int, int, int], int, _pause)


def _subscription(session: SessionState, name: str) -> int:
    if session.access is not None:
        raise QueryError("must be superuser to pause a subscription", "42501")
    found = session.catalog.objects.named(Subscription, 0, name)
    if found is None:
        raise QueryError(f'subscription "{name}" does not exist', "42704")
    return found.id


async def pause(session: SessionState, name: str, position: int) -> Literal["before", "at", "beyond"]:
    """Stop applying the source's commits at or after `position`.

    Return whether the subscribed tables are still before that position, exactly at it, or already beyond it. Raises:
    42501, 42704.
    """
    subscription = _subscription(session, name)
    reached = max(await PAUSE.ask_all(session.instance, (subscription, position, LEASE_NS)))
    copied = (await positions.subscribed_tables(session.coordinator, subscription)).values()
    [stored] = await stored_rows(session.coordinator, positions.applied_key(subscription))
    applied = [positions.decode_applied(value).position for _, value in stored]
    if any(one is not None and one > position for one in (*applied, *copied)):
        return "beyond"
    return "at" if reached >= position and None not in copied else "before"


async def resume(session: SessionState, name: str) -> None:
    """End a pause before its lease expires. Raises: 42501, 42704."""
    await PAUSE.ask_all(session.instance, (_subscription(session, name), 0, 0))
