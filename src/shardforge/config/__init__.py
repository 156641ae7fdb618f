"""Loads and validates the configuration, and exposes it as one frozen `Config`.

There are four sources, each overriding the previous ones: defaults, `shardforge.toml`, environment variables
(`SHARDFORGE_<SECTION>_<KEY>`) and flags. An unknown section or key, or an invalid value, is an error that names the
source, the value and what was expected. `live` holds the configuration of a running node, which SIGHUP and ALTER SYSTEM
can change.
"""

from shardforge.config.loading import ConfigError, load
from shardforge.config.sections import (
    BackupConfig,
    ClusterConfig,
    ColumnsConfig,
    Config,
    MonitoringConfig,
    RaftConfig,
    ReplicationConfig,
    ShardingConfig,
    SqlConfig,
    StorageConfig,
    VectorsConfig,
    entries,
)
from shardforge.config.security import SecurityConfig
from shardforge.config.values import MIB, join_address, split_address

__all__ = [
    "MIB",
    "BackupConfig",
    "ClusterConfig",
    "ColumnsConfig",
    "Config",
    "ConfigError",
    "MonitoringConfig",
    "RaftConfig",
    "ReplicationConfig",
    "SecurityConfig",
    "ShardingConfig",
    "SqlConfig",
    "StorageConfig",
    "VectorsConfig",
    "entries",
    "join_address",
    "load",
    "split_address",
]
