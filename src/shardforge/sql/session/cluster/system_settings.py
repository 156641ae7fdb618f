"""The settings of ALTER SYSTEM: one row of the meta shard, and a copy in every process.

A process reads the row when it has joined the roster, and when it is told to. It also does when the roster has changed,
because whoever wrote the row may have died before it told anybody.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

import msgspec

from shardforge.encoding.keys import meta_key
from shardforge.errors import DatabaseError, StorageError
from shardforge.rpc.calls import NOTHING, Method, pack, unpack
from shardforge.rpc.questions import Question
from shardforge.sql.session.instance import Instance
from shardforge.txn.coordinator import Transaction
from shardforge.txn.internal import transact
from shardforge.txn.membership import Membership

_ROW: Final = meta_key("cluster", "settings")
_ALTERED: Final = Method("settings.altered", NOTHING, NOTHING)
_AGAIN_SECONDS: Final = 0.5

log = logging.getLogger("shardforge.node")


class _Stored(msgspec.Struct, frozen=True, array_like=True):
    version: int = 0
    settings: dict[str, str] = {}


async def read_settings(instance: Instance) -> None:
    """Let the stored settings count in this process. Raises DatabaseError."""
    try:
        row = await instance.store.coordinator.read_latest(_ROW)
    except StorageError as error:  # what is left of a damaged catalog must stay readable
        log.error("the settings of ALTER SYSTEM cannot be read: %s", error)
        return
    if row is not None:
        stored = unpack(row, _Stored)
        instance.live.alter(stored.version, stored.settings)


def keep_settings_current(instance: Instance, membership: Membership) -> None:
    """Keep this process's copy up to date, until its membership ends."""
    known = set(membership.roster)

    async def read_again() -> None:
        while membership.alive:
            try:
                await read_settings(instance)
            except DatabaseError as error:
                log.debug("the settings of ALTER SYSTEM are not read yet: %s", error)
                await instance.clock.sleep(_AGAIN_SECONDS)
            else:
                return

    def on_roster() -> None:
        nonlocal known
        before, known = known, set(membership.roster)
        if before - known and membership.alive:
            _ = instance.spawn(read_again())

    membership.calls.answer(_ALTERED, lambda _sender, _nothing: read_settings(instance))
    membership.listeners.append(on_roster)


async def change_settings(instance: Instance, change: Callable[[dict[str, str]], dict[str, str]]) -> None:
    """Store what `change` makes of the settings, and return when every process has them. Raises DatabaseError."""
    membership = instance.membership
    assert membership is not None, "only a member writes"

    async def write(transaction: Transaction) -> None:
        _, row = await transaction.claim(_ROW)
        stored = _Stored() if row is None else unpack(row, _Stored)
        transaction.put(_ROW, pack(_Stored(stored.version + 1, change(stored.settings))))

    try:
        await transact(instance.store.coordinator, write)
    finally:  # a commit that has failed may have happened all the same
        await read_settings(instance)
        await membership.calls.everywhere(_ALTERED, None)


async def _reload(instance: Instance, _: None) -> bool:
    return instance.live.read_again()


RELOAD: Final = Question("reload", NOTHING, bool, _reload)
