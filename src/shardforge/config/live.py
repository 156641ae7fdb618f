"""The configuration of a running node: its local settings, overridden by those of ALTER SYSTEM. PURE."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from enum import StrEnum
from typing import Final

from shardforge.config.keys import RELOAD, RESTART, SYSTEM
from shardforge.config.loading import ConfigError, validate_constraints, with_value
from shardforge.config.sections import Config, keys_changed_by, value_of

SYSTEM_KEYS: Final = frozenset(keys_changed_by(SYSTEM))


class ClusterRole(StrEnum):
    """The role of a cluster. Only a primary accepts writes from clients."""

    PRIMARY = "primary"
    STANDBY = "standby"
    DEMOTED = "demoted"


class LiveConfig:
    """Holds the current configuration in `now`. Each change replaces `now` and notifies the listeners."""

    def __init__(self, config: Config) -> None:
        self.now = config
        self.changes = 0
        self.read_again: Callable[[], Awaitable[bool]] | None = None
        """Reloads the configuration as SIGHUP does, and returns whether that succeeded. Set by the node at startup."""
        self.altered: Mapping[str, str] = {}
        """The ALTER SYSTEM settings that apply on this node: keys as "section.key", and session defaults."""
        self.role = ClusterRole.PRIMARY
        self.listeners: list[Callable[[], None]] = []
        self._own = config
        self._system: Mapping[str, str] = {}
        self._version = 0

    def alter(self, version: int, settings: Mapping[str, str], role: ClusterRole = ClusterRole.PRIMARY) -> None:
        """Apply the ALTER SYSTEM settings and the cluster's role, unless a newer version is already applied."""
        if version > self._version:
            self._version, self._system, self.role = version, settings, role
            self._recompute()

    def reload(self, read: Config) -> None:
        """Apply the reloadable keys of a freshly loaded local configuration."""
        self._own = reloaded(self._own, read)
        self._recompute()

    def under(self, settings: Mapping[str, str]) -> Config:
        """Return the local configuration with these ALTER SYSTEM settings applied."""
        config = self._own
        for name, value in settings.items():
            if name in SYSTEM_KEYS:
                with suppress(ConfigError):  # skip an invalid value, which a newer release may have accepted
                    config = altered(config, name, value)
        return config

    def _recompute(self) -> None:
        self.altered = self._system if self._own.cluster.alter_system else {}
        self.now = self.under(self.altered)
        self.changes += 1
        for listener in self.listeners:
            listener()


def altered(config: Config, name: str, value: str) -> Config:
    """Return the configuration after ALTER SYSTEM SET of one key. Raises ConfigError."""
    section, _, key = name.partition(".")
    return validate_constraints(with_value(config, "ALTER SYSTEM", section, key, value))


def reloaded(config: Config, loaded: Config) -> Config:
    """Return `config` with the keys that need no restart taken from `loaded`."""
    for name in keys_changed_by(RELOAD, SYSTEM):
        section, _, key = name.partition(".")
        config = replace(config, **{section: replace(getattr(config, section), **{key: value_of(loaded, name)})})
    return config


def awaiting_restart(started: Config, loaded: Config) -> list[str]:
    """Return the keys that have changed since startup but take effect only after a restart."""
    return [name for name in keys_changed_by(RESTART) if value_of(started, name) != value_of(loaded, name)]
