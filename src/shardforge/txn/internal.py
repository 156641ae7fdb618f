"""Runs the node's internal transactions, which commit as soon as their work is done."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from shardforge.txn.coordinator import Coordinator, Isolation, Transaction


async def transact[T](coordinator: Coordinator, work: Callable[[Transaction], Awaitable[T]]) -> T:
    """Run `work`, commit its writes, and return its result. On an error, roll back and re-raise it."""
    transaction = coordinator.begin(Isolation.READ_COMMITTED)
    try:
        found = await work(transaction)
        await transaction.commit()
    except BaseException:
        await transaction.rollback()
        raise
    return found
