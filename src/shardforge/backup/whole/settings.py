"""Decides which ALTER SYSTEM settings a restore applies. PURE."""

from __future__ import annotations

from collections.abc import Mapping

from shardforge.backup.omissions import Notices, Omitted
from shardforge.config import ConfigError
from shardforge.config.live import SYSTEM_KEYS, LiveConfig, altered


def restored_settings(backed_up: Mapping[str, str], live: LiveConfig) -> tuple[dict[str, str], Notices]:
    """Return the backup's settings to apply, and notices. The notices omit values, which may be secrets."""
    applied: dict[str, str] = {}
    notices: Notices = {}
    for name, value in backed_up.items():
        if reason := _reason_to_leave_out(name, value, live, applied):
            notices[f'setting "{name}" is left out: {reason}'] = loss_of(name)
            continue
        applied[name] = value
        if name in SYSTEM_KEYS and name.startswith("security.") and live.altered.get(name) != value:
            lockout_hint = (
                "If it locks you out, start a node with cluster.alter_system = false"
                ' and security.authentication = "trust-loopback"'
            )
            notices[f'setting "{name}" from the backup applies to the next login. {lockout_hint}'] = None
        elif live.altered.get(name, value) != value:
            notices[f'setting "{name}" is replaced by that of the backup'] = None
    return applied, notices


def loss_of(name: str) -> Omitted | None:
    """Return the kind of loss for an omitted setting. Settings that are specific to one cluster are no loss."""
    return None if name.startswith("backup.") or name == "cluster.hold_version" else Omitted.SETTINGS


def _reason_to_leave_out(name: str, value: str, live: LiveConfig, applied: Mapping[str, str]) -> str:
    if name not in SYSTEM_KEYS:
        return ""
    if name.startswith("backup."):
        return "each cluster has its own schedule of backups"
    if name == "cluster.hold_version":
        return "it belongs to an upgrade of the other cluster"
    try:
        altered(live.under({**live.altered, **applied}), name, value)
    except ConfigError:  # the nodes would store it and ignore it
        return "it does not fit the configuration of this cluster"
    return ""
