"""What a session needs of the node that its client is connected to, where that is another one."""

from __future__ import annotations

from typing import Protocol

from shardforge.txn.coordinator import Transaction


class ClientNode(Protocol):
    """It keeps what the client has prepared, and replays the client's transaction when this node is lost."""

    async def permit(self, transaction: Transaction) -> None:
        """Return when the transaction may commit. Until then the other node may replay it without asking anybody."""
        ...

    def forget(self, name: str | None) -> bool:
        """A statement is deallocated; None: all are. Whether the other node has one of that name."""
        ...
