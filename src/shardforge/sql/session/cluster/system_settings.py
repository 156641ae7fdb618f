"""Stores and distributes the ALTER SYSTEM settings and the cluster's role (primary, standby or demoted).

Both are stored in one row of the meta shard, which holds the cluster's metadata, and every process keeps a copy. A
process reads the row after joining the roster (the list of live processes), and whenever it is notified of a change. It
also rereads the row when another process leaves the roster, because the writer may have died before it sent the
notifications.

A process closes its `WriteGate`, which blocks client writes, when it reads a role that does not accept writes, and
while it cannot determine the role. It accepts no clients while it may be missing the stored login and audit rules
(`may_miss_rules`).
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from shardforge.config.live import ClusterRole
from shardforge.errors import StorageError
from shardforge.ids import INFINITY, META_SHARD, Timestamp
from shardforge.rpc.calls import NOTHING, Method, pack, unpack
from shardforge.rpc.questions import Question
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.sql.catalog.codec import SETTINGS_KEY
from shardforge.sql.session.instance import Instance
from shardforge.txn.coordinator import Transaction
from shardforge.txn.internal import transact
from shardforge.txn.membership import Membership

_ROW: Final = SETTINGS_KEY
_ALTERED: Final = Method("settings.altered", NOTHING, NOTHING)
_ROLE_CHANGED: Final = Method("role.changed", NOTHING, NOTHING)
_RETRY_SECONDS: Final = 0.5
_RETRY_SECONDS_MAX: Final = 8.0
_HINTS: Final = {
    ClusterRole.STANDBY: "This cluster is a standby. Write to its primary.",
    ClusterRole.DEMOTED: "This cluster was demoted. Write to the new primary.",
}

log = logging.getLogger("shardforge.node")


class _Stored(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    version: int = 0
    settings: dict[str, str] = {}
    role: ClusterRole = ClusterRole.PRIMARY
    """Omitted from the stored row for a primary."""


async def read_settings(instance: Instance) -> None:
    """Read the stored settings and apply them to this process. Raises DatabaseError."""
    try:
        await _read(instance)
    except StorageError as error:  # the intact parts of a corrupt catalog must remain readable
        _do_without(instance, error)


def may_miss_rules(instance: Instance) -> bool:
    """Whether there may be stored login or audit rules that this process could not read and must not ignore."""
    return not instance.has_settings and instance.config.cluster.alter_system


async def _read_altered(instance: Instance) -> None:
    """Like `read_settings`, but called after ALTER SYSTEM. If the read fails, the old copy no longer counts
    as valid.
    """
    try:
        await _read(instance)
    except StorageError as error:
        if META_SHARD not in instance.store.coordinator.frozen:  # a frozen shard is read-only, so the copy is current
            instance.has_settings = False
        _do_without(instance, error)


def _do_without(instance: Instance, error: StorageError) -> None:
    """Continue without the corrupt row, and retry in the background. Writes are blocked if the role is unknown."""
    log.error("the settings of ALTER SYSTEM cannot be read: %s", error)
    coordinator = instance.store.coordinator
    if instance.is_stale or META_SHARD in coordinator.frozen:  # in both cases all writes are already rejected
        return
    if not instance.knows_role.is_set():
        hint = f"This node cannot determine whether its cluster accepts writes: {error.message}. {error.hint}"
        coordinator.write_gate.shut(hint.rstrip())
    if instance.rereading is not None:
        instance.rereading.cancel()
    backoff = _RETRY_SECONDS, _RETRY_SECONDS_MAX
    job = Job("damaged settings", Lifetime.INCARNATION, partial(_read_repaired, instance), None, backoff=backoff)
    instance.rereading = instance.start(job)


async def _read_repaired(instance: Instance) -> None:
    await _read(instance)
    log.info("the settings of ALTER SYSTEM can be read again")


async def _read(instance: Instance) -> None:
    live, coordinator = instance.live, instance.store.coordinator
    row = await coordinator.read_latest(_ROW)
    if row is not None:
        stored = unpack(row, _Stored)
        live.alter(stored.version, stored.settings, stored.role)
    if live.role is ClusterRole.PRIMARY:
        coordinator.write_gate.open()
    else:
        coordinator.write_gate.shut(_HINTS[live.role])
    instance.knows_role.set()
    instance.has_settings = True


def keep_settings_current(instance: Instance, membership: Membership) -> None:
    """Keep this process's copy up to date until its membership ends."""
    known = set(membership.roster)
    job = Job("settings", Lifetime.INCARNATION, partial(read_settings, instance), None, backoff=(_RETRY_SECONDS, 1.0))

    def on_roster() -> None:
        nonlocal known
        before, known = known, set(membership.roster)
        if before - known and membership.alive:
            _ = instance.start(job)

    membership.calls.answer(_ALTERED, lambda _sender, _nothing: _read_altered(instance))
    membership.calls.answer(_ROLE_CHANGED, lambda _sender, _nothing: _take_role(instance))
    membership.listeners.append(on_roster)


async def change_settings(instance: Instance, change: Callable[[dict[str, str]], dict[str, str]]) -> None:
    """Apply `change` to the stored settings, and return once every process has read them. Raises DatabaseError."""
    try:
        await transact(instance.store.coordinator, lambda transaction: write_settings(transaction, change))
    finally:  # a commit that reported an error may still have taken effect
        await announce_settings(instance)


async def write_settings(transaction: Transaction, change: Callable[[dict[str, str]], dict[str, str]]) -> None:
    """Apply `change` to the settings in this transaction. Call `announce_settings` after the commit."""
    stored = await _lock_settings_row(transaction)
    transaction.put(_ROW, pack(replace(stored, version=stored.version + 1, settings=change(stored.settings))))


async def announce_settings(instance: Instance) -> None:
    """Notify all processes, and return once each has read the stored settings. Raises DatabaseError."""
    assert instance.membership is not None, "only a member writes"
    await _read_altered(instance)
    await instance.membership.calls.everywhere(_ALTERED, None)


def settings_in(row: bytes | None) -> dict[str, str]:
    """Decode the settings from the stored row."""
    return {} if row is None else unpack(row, _Stored).settings


async def _lock_settings_row(transaction: Transaction) -> _Stored:
    _, row = await transaction.claim(_ROW)
    return _Stored() if row is None else unpack(row, _Stored)


async def change_role(
    instance: Instance, choose: Callable[[Transaction, ClusterRole], Awaitable[ClusterRole]]
) -> Timestamp:
    """Store the role that `choose` returns for the current one, and return a timestamp once every process has it.

    If the new role does not accept writes, no client commit has, or will ever get, a later timestamp than the returned
    one. Every live process has drained its in-flight commits. A process that is declared dead instead can only commit
    transactions that already had their timestamps (rule R8).

    Raises DatabaseError.
    """
    membership, coordinator = instance.membership, instance.store.coordinator
    assert membership is not None, "only a member writes"

    async def write(transaction: Transaction) -> None:
        stored = await _lock_settings_row(transaction)
        role = await choose(transaction, stored.role)
        if role is not stored.role:
            transaction.put(_ROW, pack(replace(stored, version=stored.version + 1, role=role)))

    try:
        await transact(coordinator, write)
    finally:  # a commit that reported an error may still have taken effect
        await _read_new_role(instance)
        await membership.calls.everywhere(_ROLE_CHANGED, None)
    await coordinator.write_gate.drained()
    return await coordinator.oracle.reach(INFINITY)  # a bulk load may have reserved a future timestamp


async def _read_new_role(instance: Instance) -> None:
    try:
        await _read(instance)
    except StorageError as error:
        instance.knows_role.clear()
        _do_without(instance, error)
        raise


async def _take_role(instance: Instance) -> None:
    await _read_new_role(instance)
    await instance.store.coordinator.write_gate.drained()


async def _reload(instance: Instance, _: None) -> bool:
    return instance.live.read_again is not None and await instance.live.read_again()


RELOAD: Final = Question("reload", NOTHING, bool, _reload)
