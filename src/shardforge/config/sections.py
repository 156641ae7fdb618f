"""The sections of the configuration: each key with its default, its check, and how it changes while a node runs."""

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
        "The cluster's name. A new node joins no cluster of another. Empty: it joins any, or founds shardforge.",
    )
    node_id: int | str = key(
        0,
        Check(values.node, "an integer from 0 to 65535, or a name: a letter, then up to 62 letters, digits, _, - or ."),
        "This node's id, or a name that no other node has. With 0 or a name, the cluster chooses the id.",
    )
    bind_address: str = key(
        "127.0.0.1:5432",
        Check(values.address, 'text like "127.0.0.1:5432"'),
        "Where clients connect; port 0 picks a free one.",
    )
    advertise_address: str = key(
        "",
        Check(values.address, 'text like "10.0.0.5:5432"').or_empty(),
        "Where other nodes reach this one. Empty: its entry in join, bind_address, or its address on the way to them.",
    )
    observer: bool = key(
        False, FLAG, "Join as an observer, which holds every shard and never votes. It counts only when the node joins."
    )
    locality: str = key(
        "",
        Check(values.locality, 'tags like "zone=a,host=h1", each key once, or ""'),
        "The node's place, the widest first, such as zone=a,host=h1. Replicas are kept in different places.",
    )
    data_directory: str = key("./data", Check(values.folder, "a folder"), "Everything this node keeps.")
    processes: int = key(
        1,
        integer(0, PROCESSES_MAX).or_word("auto", 0),
        'How many processes run SQL on this machine. 0 or "auto": half of the cores, if each gets 512MB of memory.',
    )
    memory: int = key(
        0,
        size(256, or_zero=True),
        "Memory for everything that this machine's processes do. 0: that of the container, or else of the machine.",
    )
    join: str = key(
        "",
        Check(values.addresses, 'addresses like "10.0.0.1:5432,10.0.0.2:5432", or ""'),
        "Nodes of the cluster. New nodes that are all in this list, and all have it, found the cluster together.",
    )
    await_join: bool = key(
        False, FLAG, "true: a new node founds no cluster, and waits until a program admits it with JoinCluster."
    )
    rejoin: bool = key(
        False,
        FLAG,
        "true: a node that has left its cluster clears its data directory, and joins as a new node at its next start.",
    )
    unready_sec: float = key(
        3,
        number(0, 3600),
        "A stopping node whose /readyz is watched answers it with 503 for so long, and serves on.",
        SYSTEM,
    )
    drain_sec: float = key(
        0,
        number(0, 3600),
        "It then waits at most so long for pools to close their connections, before it ends them.",
        SYSTEM,
    )
    hold_version: bool = key(
        False,
        FLAG,
        "true: the cluster's version is not raised after an upgrade, so nodes can go back to the release before.",
        SYSTEM,
    )
    alter_system: bool = key(
        True,
        FLAG,
        "false: this node ignores ALTER SYSTEM. That is the way back in when a setting has locked everybody out.",
        RELOAD,
    )

    @property
    def name_used(self) -> str:
        """`name`, or that of a cluster which is founded without one."""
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
        """`processes`, or what it stands for."""
        return self.processes or fitting_processes(core_count(), self.memory or memory_bytes())


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """Timing and log keeping of the shards' Raft groups."""

    election_timeout_ms: int = key(
        450,
        integer(10, 180_000),
        "A follower that hears nothing from its leader starts an election after a random time from this to twice this.",
    )
    heartbeat_interval_ms: int = key(
        50,
        integer(5, 500, ", at most half of election_timeout_ms"),
        "How often a leader tells its followers that it is alive. An idle shard may do so half as often.",
    )
    snapshot_interval_entries: int = key(
        10_000,
        integer(100, 10**9),
        "A shard's data is written to its files after this many log entries, so that the log can be cut.",
    )
    max_log_entries: int = key(
        100_000,
        integer(1000, 10**9, ", not below snapshot_interval_entries"),
        "A shard's log is cut when it holds more entries than this.",
    )
    max_snapshot_rate: int = key(
        64 * MIB, size(4), "Bytes a second that a node accepts, on average, when replicas are copied to it."
    )


@dataclass(frozen=True, slots=True)
class StorageConfig:
    """How bytes are kept."""

    engine: str = key("rocksdb", choice("rocksdb", "memory"), '"memory" loses everything when the node stops.')
    compression: str = key("lz4", choice("none", "lz4", "zstd", "snappy"), "How data files are compressed.")
    block_cache_size: int = key(
        0,
        size(1, or_zero=True),
        "Cache of all shards: half for file blocks, half for rows. 0: an eighth of cluster.memory, 256MB at most.",
    )
    write_buffer_size: int = key(
        0,
        size(1, or_zero=True),
        "Memory of all shards for writes that are not yet in files. 0: 1/32 of cluster.memory, 64MB at most.",
    )
    gc_retention_sec: int = key(
        600, integer(1, 30 * 86400), "Old row versions are kept this long. Stale reads reach no further back."
    )
    scrub_rate: int = key(
        0, size(), "Bytes a second that are read to find damaged files. 0: as many as read everything once a week."
    )


@dataclass(frozen=True, slots=True)
class ReplicationConfig:
    """Copies of each shard."""

    factor: int = key(
        3, integer(1, 9, " that is odd"), "Voting replicas of each shard, as soon as there are that many nodes.", SYSTEM
    )
    down_after_sec: int = key(
        60, integer(1, 86_400), "A node that does not answer for this long is replaced by others.", SYSTEM
    )
    consistency_level: str = key(
        "strong",
        choice("strong", "bounded", "eventual"),
        "How old data may be. With bounded or eventual, every node answers read-only sessions itself.",
        SYSTEM,
    )
    max_staleness_ms: int = key(10_000, integer(1, 86_400_000), "How old the data of a bounded read may be.")
    slot_keep_sec: int = key(
        86_400,
        integer(1, 31_536_000),
        "A replication slot that falls so far behind is given up. A warning comes at half of it.",
        SYSTEM,
    )
    async_replication: bool = key(
        False, FLAG, "Answer COMMIT when the leader's own disk has it. Losing that node may then lose its last commits."
    )


@dataclass(frozen=True, slots=True)
class ShardingConfig:
    """How the key space is cut."""

    strategy: str = key(
        "range", choice("hash", "range"), "How rows of new tables are placed, unless the table says otherwise."
    )
    initial_shard_count: int = key(1, integer(1, 64), "Shards made at the first start, besides the meta shard.")
    max_shard_size: int = key(
        64 * 1024 * MIB,
        size(1),
        "A larger shard is split in two while it serves. Small disks and further machines lower this limit.",
        SYSTEM,
    )
    max_shard_load: int = key(
        1_000_000,
        integer(0, 1_000_000),
        "Above this many requests a second a shard counts as full, and is split if that pays. 0: never for its load.",
        SYSTEM,
    )
    merge_after_sec: int = key(
        300,
        integer(0, 86_400),
        "Neighbours that stay small for this long become one shard, unless they were split by hand. 0: never.",
        SYSTEM,
    )
    rest_sec: int = key(
        60,
        integer(1, 86_400),
        "After a split, merge or move, the controller leaves a shard alone for this many seconds."
        " Moves that spread load may follow one another sooner, but none is reversed in that time.",
    )
    rebalance_threshold: float = key(
        0.2, number(0.01, 1), "Shards move when a node's bytes or work are off by more than this share of the average."
    )


@dataclass(frozen=True, slots=True)
class SqlConfig:
    """Limits of sessions."""

    query_timeout_sec: float = key(0, number(0, 86400), "The default of statement_timeout. 0: none.", SYSTEM)
    max_connections: int = key(100, integer(1, 10_000), "More are refused (53300).", SYSTEM)
    superuser_reserved_connections: int = key(
        3,
        integer(0, 10_000),
        "This many sessions of superusers get in although others have used up max_connections.",
        SYSTEM,
    )
    initial_locale: str = key(
        "",
        Check(values.text, "a locale such as en_US.UTF-8"),
        "The locale of a new cluster's databases. Empty: byte order.",
    )
    statement_cache_size: int = key(
        -1,
        integer(-1, 100_000),
        "How many statements keep their plans. -1: one for each 4MB of cluster.memory, from 1000 to 20000.",
    )
    slow_statement_ms: int = key(
        1000,
        integer(-1, 86_400_000),
        "The default of log_min_duration_statement: longer statements go to query.log. -1: none, 0: all.",
        SYSTEM,
    )
    work_memory: int = key(
        256 * MIB,
        size(1),
        "The most memory of one statement or cursor. Beyond it, or sooner where memory is short, rows go to disk.",
    )
    transaction_memory: int = key(
        0,
        size(16, or_zero=True),
        "Memory for the uncommitted writes of all sessions (53200 beyond it). 0: half of cluster.memory.",
    )

    transaction_stream_size: int = key(
        32 * MIB, size(1), "Uncommitted writes of a transaction beyond this size go to their shards before the commit."
    )
    transaction_row_locks: int = key(
        0,
        integer(0, 1_000_000_000),
        "Beyond this many row locks, a transaction locks spans of rows. 0: by the transaction_memory that is left.",
    )
    auto_analyze: bool = key(
        True,
        FLAG,
        "Whether the statistics of tables are sampled and renewed in the background. ANALYZE works in any case.",
    )
    bulk_work: str = key(
        "auto",
        choice("auto", "rows", "workers"),
        "Who does loads, index builds, backups and other bulk work. auto: workers do what is large.",
    )
    python_functions: bool = key(
        False, FLAG, "Whether superusers may make functions in Python. Such a function may do what the node's user may."
    )
    extension_directory: str = key(
        "",
        Check(values.text, "the path of a folder"),
        "The folder with the control files and scripts of extensions in plain SQL. Empty: only the built-in ones.",
        RELOAD,
    )


@dataclass(frozen=True, slots=True)
class ColumnsConfig:
    """The columnar copy that answers large queries."""

    enabled: bool = key(True, FLAG, "Whether large queries are answered from a columnar copy.")
    rows_min: int = key(
        5000, integer(0, 2**31 - 1), "A query that reads more rows than this goes on with columns, where it can."
    )
    wait_ms: int = key(
        0,
        integer(0, 86_400_000),
        "How long such a query waits for tables that are not copied yet, even if rows would answer sooner.",
    )
    memory: int = key(
        0,
        size(64, or_zero=True),
        "Memory for the copy and its queries, which spill beyond it. 0: a quarter of cluster.memory.",
    )
    threads: int = key(0, integer(0, 1024), "Threads for one large query. 0: one less than there are cores.")
    spill_size: int = key(
        10 * 1024 * MIB,
        size(1),
        "Disk space for what does not fit into memory, and as much again for temporary files of statements and feeds.",
    )

    @property
    def threads_used(self) -> int:
        """`threads`, or what it stands for."""
        return self.threads or max(core_count() - 1, 1)


@dataclass(frozen=True, slots=True)
class VectorsConfig:
    """The `hnsw` and `ivfflat` indexes."""

    memory: int = key(
        0,
        size(1, or_zero=True),
        "Memory for all vector indexes. Queries do without one that does not fit. 0: a quarter of cluster.memory.",
    )


@dataclass(frozen=True, slots=True)
class BackupConfig:
    """The backups that the cluster makes by itself."""

    destination: str = key(
        "",
        Check(
            values.destination,
            'an absolute path or a URL like "s3://bucket/folder", without credentials: they come from the environment',
        ),
        "Where the cluster puts its backups: an object store, or a folder that all nodes share. Empty: it makes none.",
        SYSTEM,
    )
    every: str = key(
        "10m",
        duration("1d"),
        "The time from one backup to the next. Each has every change since the one before.",
        SYSTEM,
    )
    keep: str = key(
        "",
        duration("36500d").or_empty(),
        "How far back moments can be restored. Older backups are removed. Empty: all stay.",
        SYSTEM,
    )
    key_file: str = key(
        "",
        Check(values.absolute_path, 'the absolute path of a file, or ""'),
        "The file on each node with whose key the backups are encrypted. Empty: they are not.",
        SYSTEM,
    )

    @property
    def every_seconds(self) -> int:
        """`every` in seconds."""
        return values.seconds_in(self.every)

    @property
    def keep_seconds(self) -> int:
        """`keep` in seconds; 0: all backups stay."""
        return values.seconds_in(self.keep) if self.keep else 0


@dataclass(frozen=True, slots=True)
class MonitoringConfig:
    """The settings of monitoring."""

    metrics_port: int = key(
        0,
        integer(0, 65535).or_word("auto", AUTO_PORT),
        'The port of the console, /metrics and the probes. 0: off. "auto": the SQL port plus 3000, or a free one.',
    )
    log_level: str = key("info", choice("debug", "info", "warning", "error"), "How much system.log tells.", SYSTEM)
    log_max_size: int = key(
        64 * MIB,
        size(1, or_zero=True),
        "Each log but audit.log is rotated at this size, and one older file of it is kept. 0: no rotation.",
    )
    audit_max_size: int = key(
        4096 * MIB,
        size(1, or_zero=True),
        "At this size audit.log counts as unwritable, until you move it away. 0: it grows without a bound.",
        SYSTEM,
    )
    audit_required: bool = key(True, FLAG, "Whether audited statements fail while audit.log cannot be written.", SYSTEM)
    log_statement: str = key(
        "none",
        choice("none", "ddl", "mod", "all"),
        "The default of log_statement: which statements go to query.log, however short they are.",
        SYSTEM,
    )
    log_connections: bool = key(False, FLAG, "Whether each login goes to system.log, with its address.", SYSTEM)
    log_disconnections: bool = key(
        False, FLAG, "Whether each connection's end goes to system.log, with its length.", SYSTEM
    )
    enable_tracing: bool = key(False, FLAG, "Make OpenTelemetry spans of statements.")
    trace_sample_ratio: float = key(
        0.001, number(0, 1), "The share of statements that get a span. For one with a traceparent, the caller decides."
    )
    otlp_endpoint: str = key(
        "",
        Check(values.text, 'a URL, or ""'),
        "Where spans are sent: a collector's address or a URL. Empty: see OTEL_EXPORTER_OTLP_ENDPOINT, or system.log.",
    )


@dataclass(frozen=True, slots=True)
class Config:
    """Everything that can be set."""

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
    """(section, key, value, documentation) of every key, in file order."""
    return [
        (section.name, item.name, getattr(part, item.name), item.metadata["doc"])
        for section in fields(config)
        for part in (getattr(config, section.name),)
        for item in fields(part)
    ]


def keys_changed_by(*ways: str) -> list[str]:
    """The keys that change in one of these ways, as "section.key"."""
    return [
        f"{section.name}.{item.name}"
        for section in fields(Config)
        for item in fields(getattr(Config(), section.name))
        if item.metadata["changes"] in ways
    ]


def value_of(config: Config, name: str) -> Any:
    """The value of "section.key"."""
    section, _, item = name.partition(".")
    return getattr(getattr(config, section), item)
