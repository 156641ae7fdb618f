"""The defaults that sessions take from the node's configuration and from ALTER SYSTEM."""

from __future__ import annotations

from typing import Final

from shardforge.config.live import SYSTEM_KEYS, LiveConfig
from shardforge.config.sections import value_of
from shardforge.sql.session.settings.parameters import SHOWN_KEYS, normalized, shown_value, usable

KEY_NAMES: Final = {
    "max_connections": "sql.max_connections",
    "superuser_reserved_connections": "sql.superuser_reserved_connections",
    "log_connections": "monitoring.log_connections",
    "log_disconnections": "monitoring.log_disconnections",
    "log_level": "monitoring.log_level",
}
"""Keys of the configuration, by the names that they have as parameters."""


def defaults_of(live: LiveConfig) -> dict[str, str]:
    """The values of parameters that neither a role nor its client has chosen."""
    config = live.now
    return {
        **{name: shown_value(value_of(config, name)) for name in SHOWN_KEYS},
        **{name: shown_value(value_of(config, key)) for name, key in KEY_NAMES.items()},
        "statement_timeout": normalized("statement_timeout", f"{round(config.sql.query_timeout_sec * 1000)}ms"),
        "log_min_duration_statement": normalized("log_min_duration_statement", str(config.sql.slow_statement_ms)),
        "log_statement": config.monitoring.log_statement,
        "ssl": shown_value(bool(config.security.tls_certificate)),
        "shardforge.consistency_level": config.replication.consistency_level,
        **usable({name: value for name, value in live.altered.items() if name not in SYSTEM_KEYS}),
    }
