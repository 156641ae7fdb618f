"""Reads and writes the claim record, a file that keeps two copies of a data directory from acting as one node.

A *claim* is a fencing number for a node id. It increases each time a process with a moved or copied data directory
takes the id over (`takeover`, `cluster.claims`). The process with the lower claim is then *superseded*, and stops with
`SupersededError`. The record holds this node's claim, the known claims of the other nodes, and the address and file
identity with which the node last ran, from which the next start detects a move or a copy.
"""

from __future__ import annotations

import logging

import msgspec

from shardforge.cluster.claims import Record
from shardforge.cluster.history import History
from shardforge.errors import StorageError
from shardforge.ids import NodeId, ShardId
from shardforge.node.memory_disk import MemoryDisk
from shardforge.shard.host.floors import Floor
from shardforge.storage.damage import DamageError
from shardforge.storage.flat_toml import Value
from shardforge.storage.layout import LOCK_FILE, DataDirectory

log = logging.getLogger("shardforge.node")


class SupersededError(StorageError):
    """Another process has taken this node's id, so this one must stop permanently."""

    def __init__(self, why: str) -> None:
        super().__init__(
            f"this node is superseded, and stops for good: {why}",
            "F0000",
            hint="To add this machine to the cluster, start it with an empty data directory and --join."
            " To make a separate cluster of the directory, run `shardforge recover` on it.",
        )


def read_record(directory: DataDirectory | MemoryDisk) -> Record:
    """Read a directory's record. It is empty after `shardforge recover`."""
    if isinstance(directory, MemoryDisk):
        return directory.record
    try:
        found = directory.read_claims()
    # The other members resend their claims. If this node had a claim of its own, they now reject it.
    except DamageError as error:
        log.warning("the claims to the nodes' ids are lost: %s", error)
        return Record()
    if not found or found.get("cluster_id") != directory.identity.cluster_id:
        return Record()
    floors = zip(found["shards"], found["terms"], found["log_terms"], found["indexes"], strict=True)
    return Record(
        found["claim"],
        found["address"],
        found["files"],
        bool(found["settled"]),
        {ShardId(shard): Floor(*floor) for shard, *floor in floors},
        dict(zip(map(NodeId, found["nodes"]), found["claims"], strict=True)),
        found["superseded"],
        msgspec.json.decode(found.get("histories", "{}"), type=dict[NodeId, History]),
        bool(found.get("founded")),
        found.get("born_us", 0),
        found.get("born_at", ""),
    )


def write_record(directory: DataDirectory | MemoryDisk, record: Record) -> None:
    """Persist a record. Blocks. Raises StorageError."""
    if isinstance(directory, MemoryDisk):
        directory.record = record
        return
    floors = record.floors.values()
    values: dict[str, Value] = {
        "cluster_id": directory.identity.cluster_id,
        "claim": record.claim,
        "address": record.address,
        "files": record.files,
        "settled": int(record.settled),
        "superseded": record.superseded,
        "nodes": list(record.known),
        "claims": list(record.known.values()),
        "shards": list(record.floors),
        "terms": [floor.term for floor in floors],
        "log_terms": [floor.log_term for floor in floors],
        "indexes": [floor.log_index for floor in floors],
    }
    if record.histories:
        values["histories"] = msgspec.json.encode(record.histories).decode()
    if record.founded:
        values["founded"] = 1
    if record.born_us:
        values |= {"born_us": record.born_us, "born_at": record.born_at}
    directory.write_claims(values)


def is_copy(files: str, recorded: str) -> bool:
    """Whether two results of `files_identity` show that the directory was copied file by file.

    Only the inode part is compared, because a reboot or remount changes the rest of the id too.
    """
    return bool(files and recorded) and files.rpartition("/")[2] != recorded.rpartition("/")[2]


def files_identity(directory: DataDirectory | MemoryDisk) -> str:
    """Compute `Record.files` for a directory, or "" if the system cannot provide it.

    It identifies the lock file. A process that holds the lock and finds the same id in the record therefore knows that
    the process that wrote the record has ended.
    """
    if isinstance(directory, MemoryDisk):
        return "memory"
    try:
        return directory.files.identity(directory.path / LOCK_FILE)
    except OSError:
        return ""
