"""The members' rows in the meta shard, read and written by transactions."""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.cluster.members import (
    MEMBERS_START,
    Member,
    decode_member,
    encode_member,
    like_its_machine,
    member_key,
)
from shardforge.txn.shards.controller_term import ControllerTerm


class MemberRows:
    """Where the members of a cluster are kept."""

    def __init__(self, term: ControllerTerm) -> None:
        self._term = term

    async def load(self) -> list[Member]:
        """All members, those that have left included."""
        members = [decode_member(value) for value in await self._term.read(MEMBERS_START)]
        return [like_its_machine(member, members) for member in members]

    async def put(self, members: Sequence[Member]) -> None:
        """Write members, all or none. Raises TransactionError."""
        await self._term.write({member_key(member.id): encode_member(member) for member in members})
