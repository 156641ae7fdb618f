"""Pauses a subscription at a position of its source, so that a client can take equal snapshots at both sides.

A pause lies in the worker's memory and ends by itself, so a client that dies leaves nothing behind. A new controller
knows nothing of it. The client therefore asks again after its snapshot: the stored position never goes back, so a
subscription that was at a position before and after was there in between.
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
"""How long a pause lasts unless the client asks for it again."""


async def _pause(instance: Instance, asked: tuple[int, int, int]) -> int:
    """Pause the worker here. Return the position before which it has applied everything, or 0 if there is none."""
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
    """Hold back the commits at `position` or later, and return where the tables are. Raises: 42501, 42704."""
    subscription = _subscription(session, name)
    reached = max(await PAUSE.ask_all(session.instance, (subscription, position, LEASE_NS)))
    copied = (await positions.subscribed_tables(session.coordinator, subscription)).values()
    [stored] = await stored_rows(session.coordinator, positions.applied_key(subscription))
    applied = [positions.decode_applied(value).position for _, value in stored]
    if any(one is not None and one > position for one in (*applied, *copied)):
        return "beyond"
    return "at" if reached >= position and None not in copied else "before"


async def resume(session: SessionState, name: str) -> None:
    """End a pause before its lease runs out. Raises: 42501, 42704."""
    await PAUSE.ask_all(session.instance, (_subscription(session, name), 0, 0))
