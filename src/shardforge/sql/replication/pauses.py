"""Pauses a subscription at a source position, so that a client can take matching snapshots on both sides.

A pause is held in the memory of the subscription's worker and expires, so a client that dies leaves nothing behind. The
worker runs on the controller, so the pause is lost if another node becomes the controller. The client therefore checks
again after taking its snapshot. The stored position never decreases, so a subscription that was at the same position
before and after the snapshot was there throughout.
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


async def _pause(instance: Instance, asked: tuple[int, int, int]) -> int:
    """Pause the worker if it runs in this process.

    Returns the position before which it has applied everything, or 0 if it does not run here.
    """
    subscription, position, lease_ns = asked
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
    """Hold back commits at or after `position`, and return where the tables are relative to it.

    Raises: 42501, 42704.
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
