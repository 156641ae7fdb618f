"""This package reads and checks the configuration, and gives it as one frozen `Config`.

It has four sources, of which later ones win: defaults, `shardforge.toml`, environment (`SHARDFORGE_<SECTION>_<KEY>`),
flags. An unknown section or key, or a bad value, is refused with where it stands, the value and what was expected;
nothing is guessed. `live` holds the configuration of a running node, which SIGHUP and ALTER SYSTEM change.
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
