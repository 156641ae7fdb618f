"""Defines the configuration sections: each key's default, validation, description and reload behaviour."""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import Any, Final

from shardforge.config import values
from shardforge.config.keys import FLAG, RELOAD, SYSTEM, Check, choice, duration, integer, key, number, size
from shardforge.config.resources import PROCESSES_MAX, core_count, fitting_processes, memory_bytes
from shardforge.config.security import SecurityConfig
from shardforge.config.values import MIB

AUTO_PORT: Final = -1


@dataclass(frozen=True, slots=True)
class ClusterConfig:
    """The node's identity and addresses."""

    name: str = key(
        "",
        Check(values.name, "a name: a letter, then letters, digits, _ or -").or_empty(),
        "The cluster's name. A new node refuses to join a cluster with a different name."
        " If empty, the node joins any cluster, or creates one named shardforge.",
    )
    node_id: int | str = key(
        0,
        Check(values.node, "an integer from 0 to 65535, or a name: a letter, then up to 62 letters, digits, _, - or ."),
        "This node's numeric id, or a unique name. With 0 or a name, the cluster assigns the id.",
    )
    bind_address: str = key(
        "127.0.0.1:5432",
        Check(values.address, 'text like "127.0.0.1:5432"'),
        "The address to listen on for clients. Port 0 picks a free port.",
    )
    advertise_address: str = key(
        "",
        Check(values.address, 'text like "10.0.0.5:5432"').or_empty(),
        "The address at which other nodes reach this one. If empty, the node uses its own entry in join, or"
        " bind_address, or the local address that routes to the other nodes.",
    )
    observer: bool = key(
        False,
        FLAG,
        "Join as an observer, which replicates every shard but never votes. Takes effect only when the node joins.",
    )
    locality: str = key(
        "",
        Check(values.locality, 'tags like "zone=a,host=h1", each key once, or ""'),
        "The node's failure domains from widest to narrowest, such as zone=a,host=h1."
        " A shard's replicas are spread across failure domains.",
    )
    data_directory: str = key(
        "./data", Check(values.folder, "a folder"), "The directory in which this node stores all its data."
    )
    processes: int = key(
        1,
        integer(0, PROCESSES_MAX).or_word("auto", 0),
        "The number of processes that run SQL on this machine."
        ' 0 or "auto": one per two cores, but no more than one per 512MB of memory.',
    )
    memory: int = key(
        0,
        size(256, or_zero=True),
        "Total memory for all of this machine's processes. 0: the container's limit, or else the machine's memory.",
    )
    join: str = key(
        "",
        Check(values.addresses, 'addresses like "10.0.0.1:5432,10.0.0.2:5432", or ""'),
        "Addresses of nodes in the cluster to join."
        " New nodes that all have the same list, and are all in it, create a new cluster together.",
    )
    await_join: bool = key(
        False,
        FLAG,
        "If true, a new node does not create a cluster. It waits until a program admits it with JoinCluster.",
    )
    rejoin: bool = key(
        False,
        FLAG,
        "If true, a node that has left its cluster clears its data directory and joins as a new node at its next"
        " start.",
    )
    unready_sec: float = key(
        3,
        number(0, 3600),
        "How long a stopping node keeps serving while /readyz returns 503. Applies only if /readyz is being polled.",
        SYSTEM,
    )
    drain_sec: float = key(
        0,
        number(0, 3600),
        "How long a stopping node then waits for clients to disconnect before it closes their connections.",
        SYSTEM,
    )
    hold_version: bool = key(
        False,
        FLAG,
        "If true, the cluster version is not raised after an upgrade, so nodes can be rolled back to the previous"
        " release.",
        SYSTEM,
    )
    alter_system: bool = key(
        True,
        FLAG,
        "If false, this node ignores ALTER SYSTEM settings."
        " Use it to regain access when a setting has locked everyone out.",
        RELOAD,
    )

    @property
    def name_used(self) -> str:
        """`name`, or the default name of a cluster that is created without one."""
        return self.name or "shardforge"

    @property
    def node_number(self) -> int:
        """`node_id` if it is a number, or else 0."""
        return 0 if isinstance(self.node_id, str) else self.node_id

    @property
    def node_name(self) -> str:
        """`node_id` if it is a name, or else empty."""
        return self.node_id if isinstance(self.node_id, str) else ""

    @property
    def seeds(self) -> list[str]:
        """The addresses of `join`."""
        return self.join.split(",") if self.join else []

    @property
    def processes_used(self) -> int:
        """`processes`, with 0 resolved to the automatic number."""
        return self.processes or fitting_processes(core_count(), self.memory or memory_bytes())


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """Timeouts and log retention of the shards' Raft groups."""

    election_timeout_ms: int = key(
        450,
        integer(10, 180_000),
        "A follower that hears nothing from its leader starts an election after a random delay between this timeout"
        " and twice this timeout.",
    )
    heartbeat_interval_ms: int = key(
        50,
        integer(5, 500, ", at most half of election_timeout_ms"),
        "The interval between a leader's heartbeats to its followers. An idle shard may double it.",
    )
    snapshot_interval_entries: int = key(
        10_000,
        integer(100, 10**9),
        "A shard's data is flushed to its files after this many log entries, so that the log can be truncated.",
    )
    max_log_entries: int = key(
        100_000,
        integer(1000, 10**9, ", not below snapshot_interval_entries"),
        "A shard's log is truncated when it has more entries than this.",
    )
    max_snapshot_rate: int = key(
        64 * MIB,
        size(4),
        "The average rate, in bytes per second, at which a node accepts replicas that are copied to it.",
    )


@dataclass(frozen=True, slots=True)
class StorageConfig:
    """Settings of the storage engine."""

    engine: str = key(
        "rocksdb",
        choice("rocksdb", "memory"),
        'The storage engine. With "memory", all data is lost when the node stops.',
    )
    compression: str = key("lz4", choice("none", "lz4", "zstd", "snappy"), "The compression algorithm for data files.")
    block_cache_size: int = key(
        0,
        size(1, or_zero=True),
        "The cache shared by all shards, half for file blocks and half for rows."
        " 0: an eighth of cluster.memory, at most 256MB.",
    )
    write_buffer_size: int = key(
        0,
        size(1, or_zero=True),
        "Memory shared by all shards for writes that are not yet flushed to files."
        " 0: 1/32 of cluster.memory, at most 64MB.",
    )
    gc_retention_sec: int = key(
        600,
        integer(1, 30 * 86400),
        "How long old row versions are retained. Stale reads cannot go further back than this.",
    )
    scrub_rate: int = key(
        0,
        size(),
        "The rate, in bytes per second, at which files are read to detect corruption."
        " 0: the rate that reads all data once a week.",
    )


@dataclass(frozen=True, slots=True)
class ReplicationConfig:
    """Replication of shards, read consistency and replication slots."""

    factor: int = key(
        3,
        integer(1, 9, " that is odd"),
        "The number of voting replicas of each shard, once the cluster has that many nodes.",
        SYSTEM,
    )
    down_after_sec: int = key(
        60,
        integer(1, 86_400),
        "How long a node can be unresponsive before its replicas are rebuilt on other nodes.",
        SYSTEM,
    )
    consistency_level: str = key(
        "strong",
        choice("strong", "bounded", "eventual"),
        "The consistency level of reads. With bounded or eventual, every node serves read-only sessions locally.",
        SYSTEM,
    )
    max_staleness_ms: int = key(10_000, integer(1, 86_400_000), "The maximum staleness of a bounded read.")
    slot_keep_sec: int = key(
        86_400,
        integer(1, 31_536_000),
        "How far a replication slot can lag before it is invalidated. A warning is issued at half this lag.",
        SYSTEM,
    )
    async_replication: bool = key(
        False,
        FLAG,
        "Acknowledge COMMIT as soon as it is on the leader's own disk."
        " If that node is lost, its latest commits can be lost too.",
    )


@dataclass(frozen=True, slots=True)
class ShardingConfig:
    """How the key space is split into shards and balanced."""

    strategy: str = key(
        "range",
        choice("hash", "range"),
        "How the rows of a new table are distributed over shards, unless the table specifies a strategy.",
    )
    initial_shard_count: int = key(
        1, integer(1, 64), "The number of shards created at the first start, not counting the meta shard."
    )
    max_shard_size: int = key(
        64 * 1024 * MIB,
        size(1),
        "A shard larger than this is split in two, online."
        " Small disks and additional machines lower the effective limit.",
        SYSTEM,
    )
    max_shard_load: int = key(
        1_000_000,
        integer(0, 1_000_000),
        "A shard with more requests per second than this counts as overloaded, and is split if the split would help."
        " 0: never split for load.",
        SYSTEM,
    )
    merge_after_sec: int = key(
        300,
        integer(0, 86_400),
        "Adjacent shards that stay small for this long are merged, unless they were split manually. 0: never merge.",
        SYSTEM,
    )
    rest_sec: int = key(
        60,
        integer(1, 86_400),
        "How long the controller leaves a shard alone after a split, merge or move."
        " Moves that spread load can follow each other sooner, but none is reversed within this time.",
    )
    rebalance_threshold: float = key(
        0.2,
        number(0.01, 1),
        "Shards are moved when a node's data size or load differs from the average by more than this fraction.",
    )


@dataclass(frozen=True, slots=True)
class SqlConfig:
    """Limits and defaults of SQL sessions."""

    query_timeout_sec: float = key(0, number(0, 86400), "The default for statement_timeout. 0: no timeout.", SYSTEM)
    max_connections: int = key(
        100,
        integer(1, 10_000),
        "The maximum number of connections. Further connections are refused with SQLSTATE 53300.",
        SYSTEM,
    )
    superuser_reserved_connections: int = key(
        3,
        integer(0, 10_000),
        "The number of superuser sessions that can still connect when other roles have used up max_connections.",
        SYSTEM,
    )
    initial_locale: str = key(
        "",
        Check(values.text, "a locale such as en_US.UTF-8"),
        "The locale of a new cluster's databases. If empty, text sorts in byte order.",
    )
    statement_cache_size: int = key(
        -1,
        integer(-1, 100_000),
        "The number of statements whose plans are cached. -1: one per 4MB of cluster.memory, from 1000 to 20000.",
    )
    slow_statement_ms: int = key(
        1000,
        integer(-1, 86_400_000),
        "The default for log_min_duration_statement. Slower statements are logged to query.log. -1: log none."
        " 0: log all.",
        SYSTEM,
    )
    work_memory: int = key(
        256 * MIB,
        size(1),
        "The memory limit of one statement or cursor. Rows spill to disk above it, or earlier if memory is short.",
    )
    transaction_memory: int = key(
        0,
        size(16, or_zero=True),
        "Memory for the uncommitted writes of all sessions. Exceeding it raises SQLSTATE 53200."
        " 0: half of cluster.memory.",
    )

    transaction_stream_size: int = key(
        32 * MIB,
        size(1),
        "Once a transaction's uncommitted writes exceed this size, they are streamed to their shards before the"
        " commit.",
    )
    transaction_row_locks: int = key(
        0,
        integer(0, 1_000_000_000),
        "The number of row locks above which a transaction escalates to locking spans of rows."
        " 0: derived from the free transaction_memory.",
    )
    auto_analyze: bool = key(
        True,
        FLAG,
        "Whether table statistics are sampled and refreshed in the background. ANALYZE works either way.",
    )
    bulk_work: str = key(
        "auto",
        choice("auto", "rows", "workers"),
        "Whether loads, index builds, backups and other bulk jobs run row by row or on bulk workers."
        " auto: large jobs run on workers.",
    )
    python_functions: bool = key(
        False,
        FLAG,
        "Whether superusers can create functions in Python."
        " Such a function has all the permissions of the node's operating system user.",
    )
    extension_directory: str = key(
        "",
        Check(values.text, "the path of a folder"),
        "The directory with the control files and scripts of extensions written in plain SQL."
        " If empty, only the built-in extensions are available.",
        RELOAD,
    )


@dataclass(frozen=True, slots=True)
class ColumnsConfig:
    """The columnar copy that answers large queries."""

    enabled: bool = key(True, FLAG, "Whether large queries are answered from a columnar copy.")
    rows_min: int = key(
        5000,
        integer(0, 2**31 - 1),
        "A query that reads more rows than this switches to the columnar copy, if the copy supports it.",
    )
    wait_ms: int = key(
        0,
        integer(0, 86_400_000),
        "How long such a query waits for tables that are not yet copied, even if the row executor would finish sooner.",
    )
    memory: int = key(
        0,
        size(64, or_zero=True),
        "Memory for the columnar copy and its queries, which spill to disk above it. 0: a quarter of cluster.memory.",
    )
    threads: int = key(
        0, integer(0, 1024), "The number of threads for one large query. 0: the number of cores minus one."
    )
    spill_size: int = key(
        10 * 1024 * MIB,
        size(1),
        "Disk space for columnar data that does not fit in memory."
        " Temporary files of statements and feeds have a separate limit of the same size.",
    )

    @property
    def threads_used(self) -> int:
        """`threads`, with 0 resolved to the automatic number."""
        return self.threads or max(core_count() - 1, 1)


@dataclass(frozen=True, slots=True)
class VectorsConfig:
    """The `hnsw` and `ivfflat` indexes."""

    memory: int = key(
        0,
        size(1, or_zero=True),
        "Memory for all vector indexes. If an index does not fit, queries run without it."
        " 0: a quarter of cluster.memory.",
    )


@dataclass(frozen=True, slots=True)
class BackupConfig:
    """Scheduled backups."""

    destination: str = key(
        "",
        Check(
            values.destination,
            'an absolute path or a URL like "s3://bucket/folder", without credentials: they come from the environment',
        ),
        "Where scheduled backups are written: an object store, or a directory that all nodes share."
        " If empty, no backups are scheduled.",
        SYSTEM,
    )
    every: str = key(
        "10m",
        duration("1d"),
        "The interval between backups. Each backup contains every change since the previous one.",
        SYSTEM,
    )
    keep: str = key(
        "",
        duration("36500d").or_empty(),
        "How far back in time a restore can go. Older backups are deleted. If empty, all backups are kept.",
        SYSTEM,
    )
    key_file: str = key(
        "",
        Check(values.absolute_path, 'the absolute path of a file, or ""'),
        "The path, on every node, of the key file that encrypts the backups. If empty, backups are not encrypted.",
        SYSTEM,
    )

    @property
    def every_seconds(self) -> int:
        """`every` in seconds."""
        return values.seconds_in(self.every)

    @property
    def keep_seconds(self) -> int:
        """`keep` in seconds, or 0 if all backups are kept."""
        return values.seconds_in(self.keep) if self.keep else 0


@dataclass(frozen=True, slots=True)
class MonitoringConfig:
    """Metrics, logs and tracing."""

    metrics_port: int = key(
        0,
        integer(0, 65535).or_word("auto", AUTO_PORT),
        "The port for the console, /metrics and the health probes. 0: off."
        ' "auto": the SQL port plus 3000, or else a free port.',
    )
    log_level: str = key(
        "info",
        choice("debug", "info", "warning", "error"),
        "The lowest severity that is written to system.log.",
        SYSTEM,
    )
    log_max_size: int = key(
        64 * MIB,
        size(1, or_zero=True),
        "Every log except audit.log is rotated at this size, and one older file is kept. 0: no rotation.",
    )
    audit_max_size: int = key(
        4096 * MIB,
        size(1, or_zero=True),
        "At this size, audit.log is treated as unwritable until you move it away. 0: no limit.",
        SYSTEM,
    )
    audit_required: bool = key(True, FLAG, "Whether audited statements fail while audit.log cannot be written.", SYSTEM)
    log_statement: str = key(
        "none",
        choice("none", "ddl", "mod", "all"),
        "The default for log_statement, which selects the statements that are logged to query.log regardless of"
        " duration.",
        SYSTEM,
    )
    log_connections: bool = key(
        False, FLAG, "Whether each login is logged to system.log, with the client's address.", SYSTEM
    )
    log_disconnections: bool = key(
        False, FLAG, "Whether each disconnection is logged to system.log, with the session's duration.", SYSTEM
    )
    enable_tracing: bool = key(False, FLAG, "Whether OpenTelemetry spans are created for statements.")
    trace_sample_ratio: float = key(
        0.001,
        number(0, 1),
        "The fraction of statements that are traced."
        " A statement with a traceparent follows the caller's sampling decision.",
    )
    otlp_endpoint: str = key(
        "",
        Check(values.text, 'a URL, or ""'),
        "The collector address or URL to which spans are sent."
        " If empty, they go to OTEL_EXPORTER_OTLP_ENDPOINT if that is set, or else to system.log.",
    )


@dataclass(frozen=True, slots=True)
class Config:
    """The complete configuration of a node."""

    cluster: ClusterConfig = ClusterConfig()
    raft: RaftConfig = RaftConfig()
    storage: StorageConfig = StorageConfig()
    replication: ReplicationConfig = ReplicationConfig()
    sharding: ShardingConfig = ShardingConfig()
    sql: SqlConfig = SqlConfig()
    columns: ColumnsConfig = ColumnsConfig()
    vectors: VectorsConfig = VectorsConfig()
    backup: BackupConfig = BackupConfig()
    security: SecurityConfig = field(default_factory=SecurityConfig)
    monitoring: MonitoringConfig = MonitoringConfig()


def entries(config: Config) -> list[tuple[str, str, Any, str]]:
    """Return (section, key, value, description) for every key, in file order."""
    return [
        (section.name, item.name, getattr(part, item.name), item.metadata["doc"])
        for section in fields(config)
        for part in (getattr(config, section.name),)
        for item in fields(part)
    ]


def keys_changed_by(*modes: str) -> list[str]:
    """Return, as "section.key", the keys whose change mode (RESTART, RELOAD or SYSTEM) is among `modes`."""
    return [
        f"{section.name}.{item.name}"
        for section in fields(Config)
        for item in fields(getattr(Config(), section.name))
        if item.metadata["changes"] in modes
    ]


def value_of(config: Config, name: str) -> Any:
    """The value of "section.key"."""
    section, _, item = name.partition(".")
    return getattr(getattr(config, section), item)
