"""The members' rows and the cluster's version in the meta shard, read and written by transactions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.cluster.members import (
    MEMBERS_START,
    Member,
    decode_member,
    encode_member,
    like_its_machine,
    member_key,
)
from shardforge.encoding.keys import meta_key
from shardforge.rpc.calls import pack, unpack
from shardforge.txn.shards.controller_rows import ControllerRows
from shardforge.versions import OLDEST, ClusterVersion

VERSION_ROW: Final = meta_key("cluster", "version")


class MemberRows:
    """Where the members of a cluster are kept."""

    def __init__(self, stored: ControllerRows) -> None:
        self._stored = stored

    async def load(self) -> tuple[list[Member], ClusterVersion]:
        """All members, those that have left included, and the cluster's version."""
        rows, versions = await self._stored.read(MEMBERS_START, VERSION_ROW)
        members = [decode_member(value) for value in rows]
        stored = unpack(versions[0], int) if versions else OLDEST
        version = ClusterVersion(max(stored, OLDEST))  # the row of an outdated cluster has an older one
        return [like_its_machine(member, members) for member in members], version

    async def put(self, members: Sequence[Member], version: ClusterVersion | None = None) -> None:
        """Write members, and a new version of the cluster, all or none. Raises TransactionError."""
        rows = {member_key(member.id): encode_member(member) for member in members}
        await self._stored.write(rows if version is None else rows | {VERSION_ROW: pack(version)})
