"""Derives the parameter defaults of sessions from the node's configuration and from ALTER SYSTEM."""

from __future__ import annotations

from functools import lru_cache
from pathlib import Path
from typing import Final

from shardforge.config.live import SYSTEM_KEYS, LiveConfig
from shardforge.config.memory import apportioned
from shardforge.config.sections import Config, value_of
from shardforge.sql.session.settings.parameters import SHOWN_KEYS, normalized, shown_value, usable

KEY_NAMES: Final = {
    "max_connections": "sql.max_connections",
    "superuser_reserved_connections": "sql.superuser_reserved_connections",
    "log_connections": "monitoring.log_connections",
    "log_disconnections": "monitoring.log_disconnections",
    "log_level": "monitoring.log_level",
}
"""Maps parameter names to the corresponding configuration keys."""


def defaults_of(live: LiveConfig) -> dict[str, str]:
    """Return the values that parameters have unless a role or client overrides them."""
    config = live.now
    return {
        **{name: shown_value(value_of(config, name)) for name in SHOWN_KEYS},
        **{name: shown_value(value_of(config, key)) for name, key in KEY_NAMES.items()},
        "statement_timeout": normalized("statement_timeout", f"{round(config.sql.query_timeout_sec * 1000)}ms"),
        "log_min_duration_statement": normalized("log_min_duration_statement", str(config.sql.slow_statement_ms)),
        "log_statement": config.monitoring.log_statement,
        **_node_parameters(config),
        "shardforge.consistency_level": config.replication.consistency_level,
        **usable({name: value for name, value in live.altered.items() if name not in SYSTEM_KEYS}),
    }


@lru_cache(maxsize=8)  # needed on every login, and sizing the block cache reads files
def _node_parameters(config: Config) -> dict[str, str]:
    """Return the node's configuration under PostgreSQL's parameter names."""
    cluster, security = config.cluster, config.security
    host, _, port = cluster.bind_address.rpartition(":")
    return {
        "allow_alter_system": shown_value(cluster.alter_system),
        "cluster_name": cluster.name_used,
        "data_directory": str(Path(cluster.data_directory).absolute()),
        "fsync": shown_value(config.storage.engine != "memory"),
        "listen_addresses": host.strip("[]"),
        "port": port,
        "shared_buffers": f"{apportioned(config).storage.block_cache_size >> 20}MB",
        "ssl": shown_value(bool(security.tls_certificate)),
        "ssl_ca_file": security.tls_client_ca,
        "ssl_cert_file": security.tls_certificate,
        "ssl_key_file": security.tls_key,
    }
