"""Manages the data directory: its layout, identity files, lock and format version.

    <data_directory>/
      cluster/cluster.toml  node.toml      identity and membership; written by rename, never in place
              key.toml                     the secret with which nodes prove that they are members
              claims.toml                  which process owns which node id; see `cluster.claims`
              lock                         held while a server uses the directory
      shards/shard_001/data/               the engine's files; see `engine_folders`
                      /wal/                the shard's Raft log
                      /metadata.toml       id, span, epoch, replicas, active engine directory, format version
      logs/
      damaged/                             preserved files of corrupt replicas; see `aside`
      former/                              retired earlier contents of the directory
      reserve                              space reserved for deletes on a full disk; see `space`

Each .toml file ends with a checksum, and has a backup copy (`.copy`) that replaces it if it is corrupt. A directory
gets its final name only once its contents are durable, so a directory with its final name is complete. Names that end
in `.draft` or `.removed` are left over from a crash, and are removed at the next start.

Invariant: at most one process uses a directory, and never one whose format is newer than the process supports.
"""

from __future__ import annotations

import tomllib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import Path
from threading import RLock
from typing import Any, Final

from google_crc32c import value as crc32c

from shardforge import unpatched
from shardforge.errors import StorageError
from shardforge.storage.aside import FOLDER, link_aside, put_aside, shrink
from shardforge.storage.damage import DamageError, unreadable
from shardforge.storage.files import OS_FILES, Files, failure, make_durable_folder, matching, repeatable, write_whole
from shardforge.storage.flat_toml import Value, as_toml
from shardforge.storage.rocksdb.engine_folders import DATA, interrupted, put_in_place
from shardforge.storage.space import Disk
from shardforge.storage.wal.log import RaftLog
from shardforge.versions import NEWEST, OLDEST, ClusterVersion, VersionState

FORMAT_VERSION: Final = int(NEWEST)
"""The newest supported format. Since format 4, a directory's format follows the cluster version in node.toml."""
_SHARD_FORMAT: Final = 3
"""A shard is upgraded to this format when it is opened. In format 3, logs contain lock reclaims and rosters.
Since format 2, metadata.toml names the engine's directory, and logs record where each write started."""
CLUSTER_FILE: Final = "cluster/cluster.toml"
_KEY_FILE: Final = "cluster/key.toml"
LOCK_FILE: Final = "cluster/lock"
_EXPECTED_ENTRIES: Final = frozenset(("cluster", "shards", "logs", "former", "lost+found"))
_LEFTOVERS: Final = (".draft", ".removed")
_COPY: Final = ".copy"
_CHECKSUM: Final = b"checksum = "
_parse: Final = lru_cache(maxsize=64)(tomllib.loads)
"""Cached, because the same few files are read repeatedly. Callers must not modify the result."""


@dataclass(frozen=True, slots=True)
class ClusterIdentity:
    """The cluster that the directory belongs to, and the nodes known to be in it."""

    cluster_id: str
    name: str
    members: tuple[int, ...]
    addresses: tuple[str, ...] = ()
    """The members' last known addresses, in the order of `members`."""
    observers: tuple[int, ...] = ()
    """The members that never vote."""


@dataclass(frozen=True, slots=True)
class NodeIdentity:
    """The node and the cluster that the directory belongs to."""

    node_id: int
    cluster_id: str
    cluster_name: str
    founder: bool = True
    """Whether the node created the cluster's initial shards and still has them. A joining node is assigned shards."""


@dataclass(frozen=True, slots=True)
class ShardMetadata:
    """The contents of a shard's metadata.toml."""

    id: int
    start: bytes
    end: bytes
    epoch: int
    replicas: tuple[int, ...]
    data: str = DATA
    """The name of the engine's directory. It differs from `data` only while the engine is being replaced."""
    installing: bool = False
    """Whether the engine comes from a snapshot, and the log may not have been reset to follow it yet."""


@dataclass(frozen=True, slots=True)
class ShardFolder:
    """The paths of one shard."""

    path: Path

    @property
    def wal(self) -> Path:
        """The Raft log's directory."""
        return self.path / "wal"

    @property
    def metadata(self) -> Path:
        """The metadata file, for operators and start-up checks."""
        return self.path / "metadata.toml"


class DataDirectory:
    """A data directory that this process has locked, from `open` until `close`."""

    def __init__(self, path: Path, lock: int, files: Files) -> None:
        self.path = path
        self.repaired: list[str] = []
        """Messages about corruption that was repaired from a redundant copy without data loss, oldest first."""
        self._lock = lock
        self.files = files
        self._write_lock = RLock()
        """Held while a file and its copy are being written."""
        self._last_contents: dict[Path, bytes] = {}
        """The last known contents of each file, for repair if both the file and its copy are corrupt."""

    @classmethod
    def known(cls, path: Path, files: Files = OS_FILES) -> NodeIdentity | None:
        """Return the identity of the directory's node, or None if it has none yet."""
        return cls(path, -1, files).node if files.exists(path / CLUSTER_FILE) else None

    @classmethod
    def cluster_in(cls, path: Path, files: Files = OS_FILES) -> ClusterIdentity:
        """Read a directory's cluster.toml without taking its lock. Raises StorageError."""
        return cls(path, -1, files).identity

    @classmethod
    def open(
        cls,
        path: Path,
        *,
        node_id: int,
        cluster_name: str,
        joined: str = "",
        key: tuple[str, bool, str, int] = ("", False, "", 0),
        founded: tuple[str, ClusterVersion] = ("", NEWEST),
        files: Files = OS_FILES,
    ) -> DataDirectory:
        """Lock the directory and verify that it belongs to this node. An empty or missing one is initialized.

        For a new node, `joined` is the id of the cluster that admitted it, and `key` is the cluster key. If it did not
        join, `founded` has the new cluster's id (random if empty) and version. Raises a one-line StorageError if the
        directory is in use, has a newer format, belongs to another node or cluster, or contains unrelated files.
        """
        try:
            if not files.exists(path / CLUSTER_FILE):
                check_free(files, path)
            for folder in (path, path / "cluster", path / "shards", path / "logs"):
                make_durable_folder(files, folder)
            directory = cls(path, _take_lock(files, path), files)
        except OSError as error:
            raise failure(error, f'use data directory "{path}"') from error
        try:
            Disk(files, path).make_room()
            directory._remove_leftovers()
            if not files.exists(path / CLUSTER_FILE):
                cluster_id, version = (joined, OLDEST) if joined else (founded[0] or str(unpatched.uuid4()), founded[1])
                directory.write_own_ids(node_id, cluster_id, VersionState.at(version), founder=not joined)
                if key[0]:
                    directory.write_key(*key)  # before cluster.toml: a member cannot connect without its key
                directory.write_identity(ClusterIdentity(cluster_id, cluster_name, (node_id,)))
            directory._check_owner(node_id, cluster_name)
        except OSError as error:
            directory.close()
            raise failure(error, f'use data directory "{path}"') from error
        except StorageError:
            directory.close()
            raise
        return directory

    @classmethod
    def take(cls, path: Path, files: Files = OS_FILES) -> DataDirectory:
        """Lock an existing directory, whichever node owns it. Raises StorageError if it is in use or invalid."""
        if not files.exists(path / CLUSTER_FILE):
            raise _refusal(path, "does not exist" if not files.exists(path) else "does not belong to a ShardForge node")
        try:
            directory = cls(path, _take_lock(files, path), files)
            directory._remove_leftovers()
        except OSError as error:
            raise failure(error, f'use data directory "{path}"') from error
        return directory

    def _remove_leftovers(self) -> None:
        for folder in self.files.entries(self.shards):
            if folder.name.endswith(_LEFTOVERS):
                self.files.remove_folder(folder)

    def _check_owner(self, node_id: int, cluster_name: str) -> None:
        identity = self.identity
        if identity.name != cluster_name:
            raise _refusal(self.path, f'belongs to cluster "{identity.name}", not "{cluster_name}"')
        node = self._read(self._node_file)
        if node["node_id"] != node_id:
            raise _refusal(self.path, f"belongs to node {node['node_id']}, not {node_id}")
        if node["cluster_id"] != identity.cluster_id:
            raise _refusal(self.path, "has a node.toml from another cluster")

    # ---- paths -----------------------------------------------------------------------------------

    @property
    def logs(self) -> Path:
        """The directory of system.log, query.log, error.log and audit.log."""
        return self.path / "logs"

    @property
    def shards(self) -> Path:
        """The directory that contains the shards' directories."""
        return self.path / "shards"

    @property
    def _cluster_file(self) -> Path:
        return self.path / CLUSTER_FILE

    @property
    def _node_file(self) -> Path:
        return self.path / "cluster" / "node.toml"

    def shard(self, shard_id: int) -> ShardFolder:
        """Return the paths of a shard, whether or not it exists."""
        return ShardFolder(self.shards / f"shard_{shard_id:03d}")

    # ---- identity --------------------------------------------------------------------------------

    @property
    def identity(self) -> ClusterIdentity:
        """The contents of cluster.toml."""
        found = self._read(self._cluster_file)
        return ClusterIdentity(
            found["cluster_id"],
            found["name"],
            tuple(found["members"]),
            tuple(found.get("addresses", ())),
            tuple(found.get("observers", ())),
        )

    @property
    def node(self) -> NodeIdentity:
        """The identity of the directory's node."""
        node = self._read(self._node_file)
        name = self.identity.name
        founder = bool(node.get("founder", 1))
        return NodeIdentity(node["node_id"], node["cluster_id"], name, founder)

    @property
    def own_ids(self) -> tuple[int, str]:
        """The node id and cluster id from node.toml."""
        node = self._read(self._node_file)
        return node["node_id"], node["cluster_id"]

    @classmethod
    def key_in(cls, path: Path, files: Files = OS_FILES) -> tuple[str, bool, str, int]:
        """Read the fields of a directory's cluster key. The secret is "" if there is no key. Raises StorageError."""
        found = cls(path, -1, files)._read_optional(path / _KEY_FILE)
        return found.get("secret", ""), bool(found.get("required")), found.get("other", ""), found.get("step", 0)

    def write_key(self, secret: str, required: bool, other: str, step: int) -> None:
        """Replace key.toml."""
        self._write(self.path / _KEY_FILE, {"secret": secret, "required": int(required), "other": other, "step": step})

    @property
    def version(self) -> VersionState:
        """The cluster version from node.toml.

        An outdated directory reports the newest version, so its node rejects all nodes of older releases. This is
        necessary because they still rely on a version that this release does not support.
        """
        if self.is_outdated:
            return VersionState.at(NEWEST)
        node = self._read(self._node_file)
        version, pinned, at = node["cluster_version"], node["format_version"], node["pinned_at"]
        return VersionState(ClusterVersion(version), ClusterVersion(pinned), (at[0], at[1]))

    @property
    def is_outdated(self) -> bool:
        """Whether the cluster version is older than the oldest that this release supports."""
        return bool(self._read(self._node_file).get("cluster_version", 0) < OLDEST)

    def write_version(self, version: VersionState) -> None:
        """Store the cluster version. Releases that do not support the pinned version then reject the directory."""
        with self._write_lock:
            self.write_own_ids(*self.own_ids, version, founder=self.node.founder)

    def write_own_ids(self, node_id: int, cluster_id: str, version: VersionState, *, founder: bool = False) -> None:
        """Replace node.toml. Only a `founder` creates the initial shards."""
        ids: dict[str, Value] = {"node_id": node_id, "cluster_id": cluster_id, "founder": int(founder)}
        state: dict[str, Value] = {"cluster_version": int(version.version), "pinned_at": version.pinned_at}
        self._write(self._node_file, ids | state, int(version.pinned))

    def clear_founder(self) -> None:
        """Clear the founder flag. The cluster now assigns the shards, so a start without any does not create them."""
        with self._write_lock:
            if self._read(self._node_file).get("founder", 1):
                self.write_own_ids(*self.own_ids, self.version)

    def found_new_cluster(self, version: ClusterVersion) -> None:
        """Make this node the only member of a new cluster with a new id."""
        node, name, cluster_id = self.own_ids[0], self.identity.name, str(unpatched.uuid4())
        self.write_own_ids(node, cluster_id, VersionState.at(version))
        self.write_identity(ClusterIdentity(cluster_id, name, (node,)))

    def retire(self) -> Path:
        """Move everything except `logs/` into `former/`, leaving an uninitialized directory. Return the destination."""
        destination = self.path / "former" / unpatched.uuid4().hex[:8]
        try:
            make_durable_folder(self.files, destination)
            entries = [one for one in self.files.entries(self.path) if one.name not in ("logs", "former", "lost+found")]
            for entry in sorted(entries, key=lambda entry: entry.name == "cluster"):  # move the identity last
                self.files.rename(entry, destination / entry.name)
            self.files.sync_folder(self.path)
        except OSError as error:
            raise failure(error, f'put data directory "{self.path}" aside') from error
        return destination

    def write_identity(self, identity: ClusterIdentity) -> None:
        """Replace cluster.toml."""
        names: dict[str, Value] = {"cluster_id": identity.cluster_id, "name": identity.name}
        nodes: dict[str, Value] = {"members": identity.members, "addresses": identity.addresses}
        self._write(self._cluster_file, names | nodes | {"observers": identity.observers})

    def read_claims(self) -> dict[str, Any]:
        """Return the contents of claims.toml, or an empty dictionary if there is none. Raises DamageError."""
        return self._read_optional(self.path / "cluster" / "claims.toml")

    def write_claims(self, values: Mapping[str, Value]) -> None:
        """Replace claims.toml."""
        self._write(self.path / "cluster" / "claims.toml", values)

    # ---- shards ----------------------------------------------------------------------------------

    def shard_ids(self) -> list[int]:
        """Return the ids of the shards in this directory, in ascending order."""
        names = [folder.name for folder in matching(self.files, self.shards, "shard_*[0-9]")]
        return sorted(int(name.removeprefix("shard_")) for name in names)

    def create_shard(self, metadata: ShardMetadata) -> ShardFolder:
        """Create an empty shard, atomically with respect to crashes."""
        folder = self.shard(metadata.id)
        assert not self.files.exists(folder.path), "the shard is already here"
        draft, data = self.draft_shard(metadata)
        self.files.make_folder(data)
        RaftLog.open(draft.wal, self.files).close()  # only a shard that lost its files then lacks a log
        self.publish_shard(metadata.id)
        return folder

    def draft_shard(self, metadata: ShardMetadata) -> tuple[ShardFolder, Path]:
        """Start to create a shard. The caller creates the returned engine directory, and then calls `publish_shard`."""
        draft = ShardFolder(self.shard(metadata.id).path.with_suffix(".draft"))
        self._remove_leftover(draft.path)
        for path in (draft.path, draft.wal):
            self.files.make_folder(path)
        self._write_metadata(draft, replace(metadata, data=DATA))
        return draft, draft.path / DATA

    def publish_shard(self, shard_id: int) -> None:
        """Rename a drafted shard, whose contents must be durable, to its final name."""
        path = self.shard(shard_id).path
        draft = path.with_suffix(".draft")
        self.files.sync_folder(draft)
        self.files.rename(draft, path)
        self.files.sync_folder(self.shards)

    def remove_shard(self, shard_id: int) -> None:
        """Remove a closed shard, atomically with respect to crashes. This can be retried after a failure."""
        path = self.shard(shard_id).path
        removed = path.with_name(path.name + ".removed")
        if self.files.exists(path):
            self._remove_leftover(removed)
            self.files.rename(path, removed)
        self.files.sync_folder(self.shards)
        self._remove_leftover(removed)

    def _remove_leftover(self, folder: Path) -> None:
        if self.files.exists(folder):
            self.files.remove_folder(folder)

    def put_aside(self, shard_id: int, reason: str) -> Path:
        """Move a corrupt shard, whose engine and log are closed, to `damaged/` for inspection. Return its new path."""
        return put_aside(self.files, self.shard(shard_id).path, self.path / FOLDER, reason)

    def preserve_damaged(self, shard_id: int, folder: Path, reason: str) -> None:
        """Hard-link the files of a shard's directory into `damaged/` for inspection. They may remain in use."""
        link_aside(self.files, folder, self.path / FOLDER, f"shard_{shard_id:03d}.{folder.name}", reason)

    def delete_damaged(self) -> None:
        """Delete the preserved files of corrupt shards."""
        shrink(self.files, self.path / FOLDER, 0)

    def read_metadata(self, shard_id: int) -> ShardMetadata:
        """Read the shard's metadata.toml. Raises DamageError if it is unreadable or describes another shard."""
        path = self.shard(shard_id).metadata
        found = self._read(path)
        try:
            metadata = ShardMetadata(
                found["id"],
                bytes.fromhex(found["start"]),
                bytes.fromhex(found["end"]),
                found["epoch"],
                tuple(found["replicas"]),
                str(found.get("data", DATA)),
                bool(found.get("installing", 0)),
            )
        except (KeyError, TypeError, ValueError) as error:
            raise DamageError(f'"{path}" is corrupt: {error!r}') from error
        if metadata.id != shard_id:
            raise DamageError(f'"{path}" is corrupt: it describes shard {metadata.id}')
        return metadata

    def check(self, shard_id: int) -> int:
        """Verify the identity files, a shard's metadata.toml, and their copies. Return the number of bytes read.

        A corrupt file is rewritten from its counterpart. Raises DamageError if both are corrupt.
        """
        paths = (self._cluster_file, self._node_file, self.shard(shard_id).metadata)
        return sum(self._check(path) for path in paths)

    def write_metadata(self, metadata: ShardMetadata) -> None:
        """Update a shard's metadata, keeping its current engine directory."""
        known = self.read_metadata(metadata.id)
        self._write_metadata(self.shard(metadata.id), replace(metadata, data=known.data, installing=known.installing))

    def restore_metadata(self, metadata: ShardMetadata, why: str) -> None:
        """Rewrite a metadata.toml whose copy is corrupt too, with contents reconstructed from other files."""
        self._write_metadata(self.shard(metadata.id), metadata)
        self.repaired.append(f"{why}. So was its copy. Both were rebuilt from the data files")

    def engine_folder(self, shard_id: int) -> tuple[Path, bool]:
        """Finish any interrupted switch of engine directories. Return the `data` directory and the `installing` flag.

        Afterwards, releases that support only earlier formats reject the shard.
        """
        path = self.shard(shard_id).path
        if interrupted_name := interrupted(self.files, path):
            self.use_folder(path / interrupted_name, installing=True)
        metadata = self.read_metadata(shard_id)
        if metadata.data != DATA:
            put_in_place(self.files, path / metadata.data)
        if metadata.data != DATA or self._read(self.shard(shard_id).metadata)["format_version"] < _SHARD_FORMAT:
            self.use_folder(path / DATA, installing=metadata.installing)
        return path / DATA, metadata.installing

    def use_folder(self, path: Path, *, installing: bool = False) -> None:
        """Switch a shard to the engine directory `path`, which must be durable. This is the switch's commit point."""
        shard_id = int(path.parent.name.removeprefix("shard_"))
        known = self.read_metadata(shard_id)
        self._write_metadata(self.shard(shard_id), replace(known, data=path.name, installing=installing))

    def _write_metadata(self, folder: ShardFolder, metadata: ShardMetadata) -> None:
        values: dict[str, Value] = {
            "id": metadata.id,
            "start": metadata.start.hex(),
            "end": metadata.end.hex(),
            "epoch": metadata.epoch,
            "replicas": list(metadata.replicas),
            "data": metadata.data,
            "installing": int(metadata.installing),
        }
        self._write(folder.metadata, values, _SHARD_FORMAT)

    # ---- files -----------------------------------------------------------------------------------

    def _read(self, path: Path) -> dict[str, Any]:
        try:
            return self._read_verified(path)
        except DamageError as error:
            copy = path.with_name(path.name + _COPY)
            try:
                found = self._read_verified(copy)
            except DamageError:
                return self._restore_from_memory(path, error)
            if self._lock >= 0:  # without the lock, another process may be writing here
                self._write_file(path, self.files.read(copy))
                self.repaired.append(f"{error.message}. It was restored from its copy")
            return found

    def _read_optional(self, path: Path) -> dict[str, Any]:
        is_there = self.files.exists(path) or self.files.exists(path.with_name(path.name + _COPY))
        return self._read(path) if is_there else {}

    def _restore_from_memory(self, path: Path, error: DamageError) -> dict[str, Any]:
        """Rewrite a corrupt file and its corrupt copy from memory. Raise `error` if it was never read."""
        known = self._last_contents.get(path)
        if known is None or not self.files.exists(path.parent):
            raise error from None
        self._write_file(path, known)
        self._write_file(path.with_name(path.name + _COPY), known)
        self.repaired.append(f"{error.message}. So was its copy. Both were rewritten")
        return self._read_verified(path)

    def _check(self, path: Path) -> int:
        copy = path.with_name(path.name + _COPY)
        with self._write_lock:
            if "checksum" not in self._read(path):  # written by the first release
                self._write_with_copy(path, self.files.read(path))
            try:
                self._read_verified(copy)
            except DamageError as error:
                was_there = self.files.exists(copy)  # a crash between the two writes can leave it missing
                self._write_file(copy, self.files.read(path))
                if was_there:
                    self.repaired.append(f"{error.message}. It was rewritten")
            return self.files.status(path).size + self.files.status(copy).size

    def _read_verified(self, path: Path) -> dict[str, Any]:
        try:
            data = self.files.read(path)
            found = _parse(data.decode())
        except FileNotFoundError as error:
            raise DamageError(f'"{path}" is missing') from error
        except OSError as error:
            raise unreadable(error, f'read "{path}"') or failure(error, f'read "{path}"') from error
        except ValueError as error:  # TOML and UTF-8 errors alike
            raise DamageError(f'"{path}" is corrupt: {error}') from error
        if "checksum" in found:
            is_intact = found["checksum"] == crc32c(data[: data.rfind(_CHECKSUM)])
        else:
            is_intact = self._never_had_checksum(path, data)
        if not is_intact:
            raise DamageError(f'"{path}" is corrupt: wrong checksum')
        version = found.get("format_version")
        if not isinstance(version, int) or version < 1:
            raise DamageError(f'"{path}" is corrupt: it has no format version')
        if self._lock >= 0:
            self._last_contents[path] = data
        if version > FORMAT_VERSION:
            raise StorageError(
                f'data directory "{self.path}" has format {version},'
                f" but this version of ShardForge knows formats up to {FORMAT_VERSION}",
                "F0000",
                hint="Start it with the version of ShardForge that wrote it, or a newer one.",
            )
        return found

    def _never_had_checksum(self, path: Path, data: bytes) -> bool:
        """Whether a file without a checksum is from the first release, so that its copy is missing or identical."""
        if path.suffix == _COPY:
            return False
        try:
            return self.files.read(path.with_name(path.name + _COPY)) == data
        except OSError as error:
            return isinstance(error, FileNotFoundError)

    def _write(self, path: Path, values: Mapping[str, Value], version: int = 1) -> None:
        with self._write_lock:
            self._write_with_copy(path, as_toml({"format_version": version, **values}))

    def _write_with_copy(self, path: Path, content: bytes) -> None:
        """Write a file and its copy, with a checksum appended."""
        data = self._last_contents[path] = content + _CHECKSUM + b"%d\n" % crc32c(content)
        self._write_file(path, data)
        self._write_file(path.with_name(path.name + _COPY), data)

    def _write_file(self, path: Path, data: bytes) -> None:
        try:
            write_whole(self.files, path, data)
        except OSError as error:
            raise repeatable(failure(error, f'write "{path}"')) from error

    def close(self) -> None:
        """Release the lock, so that another process can use the directory."""
        if self._lock >= 0:
            self.files.close(self._lock)
            self._lock = -1


def _refusal(path: Path, what: str) -> StorageError:
    return StorageError(f'data directory "{path}" {what}', "F0000")


def check_free(files: Files, path: Path) -> None:
    """Verify that a directory without an identity contains only what an interrupted first start could leave."""
    if files.exists(path) and not files.status(path).is_folder:
        raise _refusal(path, "is not a directory")
    if {entry.name for entry in matching(files, path, "*")} - _EXPECTED_ENTRIES:
        raise _refusal(path, "is not empty, and not a ShardForge data directory")
    if matching(files, path / "shards", "shard_*[0-9]"):
        raise StorageError(f'data directory "{path}" has shards, but "{CLUSTER_FILE}" is missing', "XX001")


def _take_lock(files: Files, path: Path) -> int:
    try:
        return files.lock(path / LOCK_FILE)
    except BlockingIOError as error:
        holder = files.read(path / LOCK_FILE, 0, 20).decode(errors="replace").strip() or "unknown"
        message = f'data directory "{path}" is in use by another server (process {holder})'
        raise StorageError(message, "55006") from error
