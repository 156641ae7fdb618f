"""Copies the primary's stored login and audit rules to a standby, unless the standby has its own.

A standby cluster applies the primary's backups in *steps*, and calls `copy_rules` just before each step commits. The
new rules are committed and reach every process first, so no row is ever visible under older rules.

The metadata row `standby rules` holds the primary's values as of the last step. A setting counts as the standby's own
if its stored value differs from the one in that row, or if a configuration file sets it.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import TYPE_CHECKING, Final

from msgspec import msgpack

from shardforge.config.live import SYSTEM_KEYS
from shardforge.config.sections import Config, value_of
from shardforge.encoding.keys import meta_key
from shardforge.sql.catalog.codec import SETTINGS_KEY
from shardforge.sql.session.cluster.system_settings import announce_settings, settings_in, write_settings
from shardforge.txn.coordinator import Coordinator, Transaction
from shardforge.txn.internal import transact
from shardforge.versions import ClusterVersion

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

_SINCE: Final = ClusterVersion.V0_7
_RULES_KEY: Final = meta_key("standby", "rules")
_PREFIXES: Final = ("security.", "pgaudit.", "monitoring.audit_")

_decoder: Final = msgpack.Decoder(dict[str, str])

log = logging.getLogger("shardforge.standby")


def rules_in(row: bytes | None) -> dict[str, str]:
    """Extract the login and audit rules from a cluster's settings row."""
    return {name: value for name, value in settings_in(row).items() if name.startswith(_PREFIXES)}


async def needs_initial_rules(coordinator: Coordinator) -> bool:
    """Whether a step must read the primary's rules even if they have not changed. Raises DatabaseError."""
    return coordinator.cluster_version >= _SINCE and await _last_rules(coordinator) is None


async def _last_rules(coordinator: Coordinator) -> dict[str, str] | None:
    """Return the primary's rules as of the last step, or None if none were copied yet. Raises DatabaseError."""
    row = await coordinator.read_latest(_RULES_KEY)
    return None if row is None else _decoder.decode(row)


def _merged(
    stored: Mapping[str, str], before: Mapping[str, str], rules: Mapping[str, str], configured: Collection[str]
) -> dict[str, str]:
    """Return the standby's settings after the primary's rules have changed from `before` to `rules`."""
    own = {name: value for name, value in stored.items() if before.get(name) != value}
    return {name: value for name, value in rules.items() if name not in configured} | own


async def copy_rules(
    instance: Instance, changed: dict[str, str] | None, check: Callable[[Transaction], Awaitable[object]]
) -> None:
    """Store the primary's rules, and wait until every process has them. Raises DatabaseError.

    `changed` is None if the step does not include the rules. `check` raises if the step has been superseded.
    """
    coordinator, config, defaults = instance.store.coordinator, instance.live.under({}), Config()
    if coordinator.cluster_version < _SINCE:  # a controller of the previous release would miss later changes
        return
    before = await _last_rules(coordinator)
    if (rules := before if changed is None else changed) is None:
        return
    configured = [name for name in rules if name in SYSTEM_KEYS and value_of(config, name) != value_of(defaults, name)]
    stored = settings_in(await coordinator.read_latest(SETTINGS_KEY))
    has_changes = _merged(stored, before or {}, rules, configured) != stored

    async def write(transaction: Transaction) -> None:
        _, row = await transaction.claim(_RULES_KEY)
        last = {} if row is None else _decoder.decode(row)
        await write_settings(transaction, lambda settings: _merged(settings, last, rules, configured))
        await check(transaction)
        transaction.put(_RULES_KEY, msgpack.encode(rules))

    if has_changes or before != rules:
        await transact(coordinator, write)
    if has_changes:
        log.warning("the login and audit rules have changed to those of the primary")
    if has_changes or changed is not None:  # an earlier attempt at this step may have failed after its commit
        await announce_settings(instance)
