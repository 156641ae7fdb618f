"""The settings of ALTER SYSTEM and the cluster's role: one row of the meta shard, and a copy in every process.

A process reads the row when it has joined the roster, and when it is told to. It also does when the roster has changed,
because whoever wrote the row may have died before it told anybody.
A process shuts its `WriteGate` when it reads a role that takes no writes, and while it cannot learn its role.
It admits no client while it may lack the stored login and audit rules (`lacks_rules`).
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
_AGAIN_SECONDS: Final = 0.5
_AGAIN_SECONDS_MAX: Final = 8.0
_HINTS: Final = {
    ClusterRole.STANDBY: "This cluster is a standby. Write to the cluster that it follows.",
    ClusterRole.DEMOTED: "This cluster was demoted. Write to the cluster that has taken its place.",
}

log = logging.getLogger("shardforge.node")


class _Stored(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    version: int = 0
    settings: dict[str, str] = {}
    role: ClusterRole = ClusterRole.PRIMARY
    """A primary stores none."""


async def read_settings(instance: Instance) -> None:
    """Let the stored settings count in this process. Raises DatabaseError."""
    try:
        await _read(instance)
    except StorageError as error:  # what is left of a damaged catalog must stay readable
        _do_without(instance, error)


def lacks_rules(instance: Instance) -> bool:
    """Whether stored login or audit rules may exist that this process could not read, and is not told to ignore."""
    return not instance.has_settings and instance.config.cluster.alter_system


async def _read_altered(instance: Instance) -> None:
    """As `read_settings`, after ALTER SYSTEM: the former settings are no fallback."""
    try:
        await _read(instance)
    except StorageError as error:
        if META_SHARD not in instance.store.coordinator.frozen:  # else nothing could be written
            instance.has_settings = False
        _do_without(instance, error)


def _do_without(instance: Instance, error: StorageError) -> None:
    """Go on without the row until it can be read. Only a process that knows its role takes writes meanwhile."""
    log.error("the settings of ALTER SYSTEM cannot be read: %s", error)
    coordinator = instance.store.coordinator
    if instance.is_stale or META_SHARD in coordinator.frozen:  # these refuse all writes themselves
        return
    if not instance.knows_role.is_set():
        hint = f"This node cannot read whether its cluster takes writes: {error.message}. {error.hint}"
        coordinator.write_gate.shut(hint.rstrip())
    if instance.rereading is not None:
        instance.rereading.cancel()
    backoff = _AGAIN_SECONDS, _AGAIN_SECONDS_MAX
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
    """Keep this process's copy up to date, until its membership ends."""
    known = set(membership.roster)
    job = Job("settings", Lifetime.INCARNATION, partial(read_settings, instance), None, backoff=(_AGAIN_SECONDS, 1.0))

    def on_roster() -> None:
        nonlocal known
        before, known = known, set(membership.roster)
        if before - known and membership.alive:
            _ = instance.start(job)

    membership.calls.answer(_ALTERED, lambda _sender, _nothing: _read_altered(instance))
    membership.calls.answer(_ROLE_CHANGED, lambda _sender, _nothing: _take_role(instance))
    membership.listeners.append(on_roster)


async def change_settings(instance: Instance, change: Callable[[dict[str, str]], dict[str, str]]) -> None:
    """Store what `change` makes of the settings, and return when every process has them. Raises DatabaseError."""
    try:
        await transact(instance.store.coordinator, lambda transaction: write_settings(transaction, change))
    finally:  # a commit that has failed may have happened all the same
        await announce_settings(instance)


async def write_settings(transaction: Transaction, change: Callable[[dict[str, str]], dict[str, str]]) -> None:
    """Write what `change` makes of the settings. `announce_settings` has to follow the commit."""
    stored = await _locked(transaction)
    transaction.put(_ROW, pack(replace(stored, version=stored.version + 1, settings=change(stored.settings))))


async def announce_settings(instance: Instance) -> None:
    """Return when every process has read the stored settings. Raises DatabaseError."""
    assert instance.membership is not None, "only a member writes"
    await _read_altered(instance)
    await instance.membership.calls.everywhere(_ALTERED, None)


def settings_in(row: bytes | None) -> dict[str, str]:
    """The settings that the stored row holds."""
    return {} if row is None else unpack(row, _Stored).settings


async def _locked(transaction: Transaction) -> _Stored:
    _, row = await transaction.claim(_ROW)
    return _Stored() if row is None else unpack(row, _Stored)


async def change_role(
    instance: Instance, choose: Callable[[Transaction, ClusterRole], Awaitable[ClusterRole]]
) -> Timestamp:
    """Store the role that `choose` makes of the present one, and return a timestamp when every process has it.

    If the role takes no writes, no commit of a client has a later timestamp, or will get one. A living process has
    waited for its commits. One that is declared dead instead commits only what had its timestamp before (rule R8).
    Raises DatabaseError.
    """
    membership, coordinator = instance.membership, instance.store.coordinator
    assert membership is not None, "only a member writes"

    async def write(transaction: Transaction) -> None:
        stored = await _locked(transaction)
        role = await choose(transaction, stored.role)
        if role is not stored.role:
            transaction.put(_ROW, pack(replace(stored, version=stored.version + 1, role=role)))

    try:
        await transact(coordinator, write)
    finally:  # a commit that has failed may have happened all the same
        await _read_new_role(instance)
        await membership.calls.everywhere(_ROLE_CHANGED, None)
    await coordinator.write_gate.drained()
    return await coordinator.oracle.reach(INFINITY)  # a load may have reserved a timestamp of the future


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
