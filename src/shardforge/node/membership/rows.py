"""Reads and writes the member rows and the cluster version in the meta shard, using transactions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.cluster.members import (
    MEMBERS_START,
    Member,
    decode_member,
    encode_member,
    member_key,
    with_machine_observer_flag,
)
from shardforge.encoding.keys import meta_key
from shardforge.rpc.calls import pack, unpack
from shardforge.txn.shards.controller_rows import ControllerRows
from shardforge.versions import OLDEST, ClusterVersion

VERSION_ROW: Final = meta_key("cluster", "version")


class MemberRows:
    """The persistent store of a cluster's members."""

    def __init__(self, stored: ControllerRows) -> None:
        self._stored = stored

    async def load(self) -> tuple[list[Member], ClusterVersion]:
        """Load all members, including those that have left, and the cluster version."""
        rows, versions = await self._stored.read(MEMBERS_START, VERSION_ROW)
        members = [decode_member(value) for value in rows]
        stored = unpack(versions[0], int) if versions else OLDEST
        version = ClusterVersion(max(stored, OLDEST))  # an outdated cluster has an older version in its row
        return [with_machine_observer_flag(member, members) for member in members], version

    async def put(self, members: Sequence[Member], version: ClusterVersion | None = None) -> None:
        """Atomically write members and, optionally, a new cluster version. Raises TransactionError."""
        rows = {member_key(member.id): encode_member(member) for member in members}
        await self._stored.write(rows if version is None else rows | {VERSION_ROW: pack(version)})
