"""Values of sequences, and row numbers, that the leader gives."""

from __future__ import annotations

from typing import Final

from shardforge.sql.catalog.descriptors import Sequence
from shardforge.sql.catalog.sequences import SequenceStore
from shardforge.sql.remote import messages
from shardforge.sql.remote.messages import Draw, Reserve, Step
from shardforge.sql.remote.transaction import LeaderNeededError, RemoteCoordinator

ROWIDS: Final = 256
"""Row numbers taken at a time. Those that a session leaves are a gap."""


class RemoteNumbers(SequenceStore):
    """Those of one session."""

    def __init__(self, coordinator: RemoteCoordinator) -> None:
        super().__init__(coordinator)
        self._remote = coordinator

    async def reserve(self, sequence: Sequence, wanted: int = 1) -> None:
        """Have the next value for `take`: one, whatever is `wanted`, so that values follow the order of insertion.

        Raises LeaderNeededError when the statement is bound to an older catalog.
        """
        answer = await self._remote.leader.ask(Step(Draw(sequence.id, 1), self._remote.position))
        if not answer:
            raise LeaderNeededError
        self.give(sequence, messages.decode_numbers(answer)[0])

    async def rowid_block(self, storage_id: int, wanted: int) -> int:
        """So many row numbers that nobody else has, one after the other: the first."""
        answer = await self._remote.leader.ask(Step(Reserve(storage_id, wanted)))
        return messages.decode_numbers(answer)[0]

    async def reserve_rowids(self, storage_id: int, wanted: int = ROWIDS) -> None:
        """Reserve row numbers for `take_rowid`."""
        await super().reserve_rowids(storage_id, wanted)
