"""Loads the configuration from its sources, and rejects unknown keys and invalid values."""

from __future__ import annotations

import os
import tomllib
from collections.abc import Mapping
from dataclasses import fields, replace
from pathlib import Path
from typing import Any, Final

from shardforge.config.login_rules import RuleError
from shardforge.config.sections import Config
from shardforge.config.security import SecurityConfig
from shardforge.errors import QueryError

CERTIFICATE_FILES: Final = {
    "tls_certificate": "node.crt",
    "tls_key": "node.key",
    "tls_ca": "ca.crt",
    "tls_client_ca": "client-ca.crt",
}
"""The file in the `security.certs` directory that is the default for each key."""
SECRET_FILES: Final = {"tls_certificate": "tls.crt", "tls_key": "tls.key"}
"""The file names in a Kubernetes Secret written by cert-manager."""
_OPTIONAL: Final = "OPTIONAL_"
"""A variable with this prefix is ignored if its key is unknown.

The Helm chart uses the prefix, because it cannot know which keys the release in its image supports.
"""
_REDACTED_KEYS: Final = (
    *("data_directory", "password", "destination", "key_file"),
    *("join", "bind_address", "advertise_address"),
)
"""Keys whose invalid values are left out of error messages, because they may contain a secret."""


class ConfigError(QueryError):
    """An invalid configuration. The message names the source, the key, the value and what was expected."""

    prefix = "Configuration error: "
    default_sqlstate = "F0000"


def load(
    file: Path | None = None,
    environment: Mapping[str, str] | None = None,
    flags: Mapping[tuple[str, str], Any] | None = None,
) -> Config:
    """Load the configuration from the defaults, file, environment and flags. Raises ConfigError at the first error."""
    given: list[tuple[str, str, str, Any]] = []
    if file is not None:
        given += [(str(file), *key, value) for key, value in _read_file(file).items()]
    for variable, value in sorted((environment or {}).items()):
        plain = variable.removeprefix(_OPTIONAL)  # the optional form sorts first, so the plain one wins
        section, _, name = plain.removeprefix("SHARDFORGE_").lower().partition("_")
        if plain.startswith("SHARDFORGE_") and (plain == variable or _is_key(section, name)):
            given.append((f"environment variable {variable}", section, name, value))
    given += [("command line", *key, value) for key, value in (flags or {}).items()]
    config = Config()
    for source, section, name, value in given:
        config = with_value(config, source, section, name, value)
    named = {name for _, section, name, _ in given if section == "security"}
    implied = {name: value for name, value in _implied(config.security).items() if name not in named}
    return validate_constraints(replace(config, security=replace(config.security, **implied)))


def _is_key(section: str, name: str) -> bool:
    config = Config()
    return section in {f.name for f in fields(config)} and name in {f.name for f in fields(getattr(config, section))}


def _implied(security: SecurityConfig) -> dict[str, Any]:
    """Return the defaults that other security keys imply."""
    found: dict[str, Any] = {}
    if security.password or security.password_file:
        # Require a password even if a restore or replication from a primary removes the stored one.
        found["authentication"] = "scram-sha-256"
    if security.certs:
        found |= _certificate_files(Path(security.certs))
        found["tls_required"] = not security.mixed_tls
    return found


def _certificate_files(folder: Path) -> dict[str, str]:
    files = {key: str(folder / name) for key, name in CERTIFICATE_FILES.items()}
    in_secret = {key: str(folder / name) for key, name in SECRET_FILES.items()}
    if os.path.lexists(in_secret["tls_certificate"]) and not os.path.lexists(files["tls_certificate"]):
        files |= in_secret
        if not os.path.lexists(files["tls_client_ca"]):
            del files["tls_client_ca"]
    return files


def first_password(security: SecurityConfig) -> str:
    """Return the initial password for a superuser that has none, or "". Raises ConfigError."""
    if not security.password_file:
        return security.password
    setting = f"security.password_file = {security.password_file!r}"
    try:
        password = Path(security.password_file).read_text(encoding="utf-8-sig").rstrip("\r\n")
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigError(f"{setting} cannot be read: {error}") from error
    if not password or "\n" in password:
        raise ConfigError(f"{setting}: expected one line with the password")
    return password


def _read_file(file: Path) -> dict[tuple[str, str], Any]:
    try:
        document = tomllib.loads(file.read_text(encoding="utf-8-sig"))
    except OSError as error:
        raise ConfigError(f"{file}: cannot be read: {error.strerror}") from error
    except (tomllib.TOMLDecodeError, UnicodeDecodeError) as error:
        raise ConfigError(f"{file}: not valid TOML: {error}") from error
    values: dict[tuple[str, str], Any] = {}
    for section, table in document.items():
        if not isinstance(table, dict):
            raise ConfigError(f'{file}: "{section}" is outside any section; expected one of {_section_names()}')
        for name, value in table.items():
            values[section, name] = value
    return values


def _section_names() -> str:
    return ", ".join(f"[{section.name}]" for section in fields(Config))


def with_value(config: Config, source: str, section: str, name: str, value: Any) -> Config:
    """Return the configuration with one key validated and set. Raises ConfigError."""
    part = getattr(config, section, None) if section in {f.name for f in fields(Config)} else None
    if part is None:
        raise ConfigError(f"{source}: unknown section [{section}]; expected one of {_section_names()}")
    known = {f.name: f for f in fields(part)}
    if name not in known:
        raise ConfigError(f"{source}: unknown key {section}.{name}; expected one of {', '.join(sorted(known))}")
    check = known[name].metadata["check"]
    try:
        checked = check.parse(value)
    except RuleError as error:
        raise ConfigError(f"{source}: {section}.{name}: {error}") from None
    except ValueError, TypeError:
        shown = "" if name in _REDACTED_KEYS else f" = {value!r}"
        raise ConfigError(f"{source}: {section}.{name}{shown}: expected {check.expected}") from None
    return replace(config, **{section: replace(part, **{name: checked})})


def validate_constraints(config: Config) -> Config:
    """Check the constraints between keys, and return the configuration. Raises ConfigError."""
    raft = config.raft
    if raft.heartbeat_interval_ms * 2 > raft.election_timeout_ms:
        raise ConfigError(
            f"raft.heartbeat_interval_ms = {raft.heartbeat_interval_ms}: expected at most half of "
            f"raft.election_timeout_ms = {raft.election_timeout_ms}"
        )
    if raft.max_log_entries < raft.snapshot_interval_entries:
        raise ConfigError(
            f"raft.max_log_entries = {raft.max_log_entries}: expected at least "
            f"raft.snapshot_interval_entries = {raft.snapshot_interval_entries}"
        )
    if config.cluster.processes != 1 and config.storage.engine == "memory":
        raise ConfigError(f'cluster.processes = {config.cluster.processes}: expected 1 with storage.engine = "memory"')
    cluster = config.cluster
    if cluster.await_join and cluster.join:
        raise ConfigError("cluster.await_join and cluster.join: expected only one of them")
    joins = cluster.join or cluster.await_join
    if cluster.rejoin and (not joins or cluster.node_number or config.storage.engine == "memory"):
        raise ConfigError(
            "cluster.rejoin = true: expected cluster.join or cluster.await_join, a data directory,"
            " and no number in cluster.node_id"
        )
    if config.replication.factor % 2 == 0:
        raise ConfigError(f"replication.factor = {config.replication.factor}: expected an odd integer from 1 to 9")
    security = config.security
    if bool(security.tls_certificate) != bool(security.tls_key):
        raise ConfigError("security.tls_certificate and security.tls_key: expected both or neither")
    if security.tls_ca and not security.tls_certificate:
        raise ConfigError("security.tls_ca: expected security.tls_certificate and security.tls_key")
    if security.tls_client_ca and not security.tls_certificate:
        raise ConfigError("security.tls_client_ca: expected security.tls_certificate and security.tls_key")
    if security.password and security.password_file:
        raise ConfigError("security.password and security.password_file: expected only one of them")
    if security.tls_required and not security.tls_certificate:
        raise ConfigError("security.tls_required = true: expected security.tls_certificate and security.tls_key")
    return config
