"""Implements the gRPC calls for backups and restores. Only superusers may use them.

With CreateBackup and RestoreBackup, the node does all the work. The other calls expose the single steps
(`backup.cluster.Cluster`), for a command that accesses the backup destination itself.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from datetime import UTC
from functools import partial
from typing import TYPE_CHECKING

from google.protobuf.timestamp_pb2 import Timestamp as TimestampMessage

from shardforge.backup import creation, recovery
from shardforge.backup.archive import Archive, Backup
from shardforge.backup.blocks import crc_of
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Selection
from shardforge.backup.state import moment_of
from shardforge.backup.transfer import PART_BYTES, Parts
from shardforge.errors import QueryError
from shardforge.ids import Timestamp
from shardforge.scheduler.heap import retain_freed_memory
from shardforge.server.grpc.execution import Caller
from shardforge.server.grpc.requests import answer, check_superuser, read
from shardforge.shard.timeline.timeline import Timeline
from shardforge.txn.feeds.history import Wanted
from shardforge.v1 import database_pb2 as pb

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

Call = Callable[[LocalCluster, bytes], Awaitable[bytes]]


class BackupCalls:
    """Handles the backup calls. Any node can serve them."""

    def __init__(self) -> None:
        self._cluster: LocalCluster | None = None
        parts = Parts()
        calls: dict[str, Call] = {**_CALLS}
        calls |= {
            "ReadHistory": partial(_read, parts),
            "BeginRestore": partial(_begin_restore, parts),
            "WriteRestore": partial(_write, parts),
        }
        self.calls: Mapping[str, Callable[[Instance, Caller, bytes], Awaitable[bytes]]] = {
            name: self._superuser_only(call) for name, call in calls.items()
        }

    def _superuser_only(self, call: Call) -> Callable[[Instance, Caller, bytes], Awaitable[bytes]]:
        async def answered(instance: Instance, caller: Caller, data: bytes) -> bytes:
            check_superuser(caller, "make or restore a backup")
            if self._cluster is None or self._cluster.instance is not instance:
                self._cluster = LocalCluster(instance)
            retain_freed_memory()  # each page is copied several times in transit
            return await call(self._cluster, data)

        return answered


async def _create(cluster: LocalCluster, data: bytes) -> bytes:
    request = read(pb.CreateBackupRequest, data)
    archive = await _archive(request.destination, request.key, create=True)
    backup = await creation.create(cluster, archive, full=request.full, take_over=request.take_over)
    return answer(pb.CreateBackupResponse(backup=_backup_message(backup)))


async def _list(_: LocalCluster, data: bytes) -> bytes:
    request = read(pb.ListBackupsRequest, data)
    archive = await _archive(request.destination, request.key)
    return answer(pb.ListBackupsResponse(backups=map(_backup_message, await archive.backups())))


async def _restore(cluster: LocalCluster, data: bytes) -> bytes:
    _check_writable(cluster)
    request = read(pb.RestoreBackupRequest, data)
    if request.table and not request.database:
        raise QueryError("to restore a table, specify its database too", "22023")
    archive = await _archive(request.destination, request.key)
    at, within_us = await moment_of(archive, request.to.ToDatetime(tzinfo=UTC) if request.HasField("to") else None)
    selection = Selection(request.database, request.table, request.new_name)
    found = await recovery.restore(cluster, archive, at, within_us, selection, accept=request.accept)
    return answer(pb.RestoreBackupResponse(at=_timestamp_message(found.at), notices=found.notices))


async def _archive(destination: str, key: bytes, *, create: bool = False) -> Archive:
    from shardforge.backup.destination import StoredDestination  # few nodes need its library

    if not destination:
        raise QueryError("a backup call requires a destination", "22023")
    return await Archive.open(await StoredDestination.open(destination, create=create), key or None, create=create)


def _backup_message(backup: Backup) -> pb.Backup:
    return pb.Backup(
        id=backup.id,
        full=backup.full,
        since=_timestamp_message(Timeline(backup.timeline).time_of(backup.first)),
        until=_timestamp_message(backup.time_us),
        size_bytes=backup.size,
        seconds=backup.seconds,
    )


def _timestamp_message(time_us: int) -> TimestampMessage:
    seconds, micros = divmod(time_us, 1_000_000)
    return TimestampMessage(seconds=seconds, nanos=1000 * micros)


async def _hold(cluster: LocalCluster, data: bytes) -> bytes:
    request = read(pb.HoldHistoryRequest, data)
    held = await cluster.hold(_name(request.name))
    return answer(
        pb.HoldHistoryResponse(
            timestamp=held.timestamp,
            last=held.last,
            last_full=held.full,
            size_bytes=held.size_bytes,
            timeline=[pb.TimelineSegment(timestamp=one.timestamp, time_us=one.time_us) for one in held.timeline],
            cluster_id=held.cluster,
            newest=held.newest,
            keep_seconds=held.keep_seconds,
        )
    )


async def _keep(cluster: LocalCluster, data: bytes) -> bytes:
    request = read(pb.KeepHistoryRequest, data)
    timestamp, since = Timestamp(request.timestamp), Timestamp(request.since)
    await cluster.keep(
        _name(request.name),
        timestamp,
        request.seconds,
        versions=request.versions,
        since=since,
        must_exist=request.must_exist,
    )
    return b""


async def _release(cluster: LocalCluster, data: bytes) -> bytes:
    await cluster.release(_name(read(pb.ReleaseHistoryRequest, data).name))
    return b""


async def _read(parts: Parts, cluster: LocalCluster, data: bytes) -> bytes:
    request = read(pb.ReadHistoryRequest, data)
    # An old command would store compressed pages as if uncompressed, corrupting its backup.
    if not request.takes_compressed:
        raise QueryError("this backup command is too old for the node", "08P01", hint="Use the node's release.")
    window = Wanted(Timestamp(request.after), Timestamp(request.since), Timestamp(request.until))
    page = parts.page(window, request.cursor) if request.offset else None
    if page is None:
        page = await cluster.read(window, request.cursor)
        parts.keep(window, request.cursor, page)
    return answer(
        pb.ReadHistoryResponse(
            versions=page.data[request.offset : request.offset + PART_BYTES],
            page_bytes=len(page.data),
            page_crc=crc_of(page.data),
            count=page.count,
            first_key=page.first,
            last_key=page.last,
            cursor=page.cursor,
            passed=page.passed,
            compressed=page.is_compressed,
        )
    )


async def _begin_restore(parts: Parts, cluster: LocalCluster, data: bytes) -> bytes:
    _check_writable(cluster)
    request = read(pb.BeginRestoreRequest, data)
    catalog = parts.joined(request.list, request.offset, request.catalog, request.bytes_left)
    if catalog is None:
        return b""
    selection = Selection(request.database, request.table, request.new_name)
    landing = await cluster.begin_restore(_name(request.name), catalog, selection, request.cluster_rows)
    return answer(
        pb.BeginRestoreResponse(
            spans=[pb.KeySpan(start=start, end=end) for start, end in landing.spans],
            position=landing.position,
            notices=landing.notices,
            losses=landing.losses,
            takes_blocks=True,  # COMPAT 0.6: without this flag, a 0.6 command sends lists of rows
            knows_cluster_rows=True,  # COMPAT 0.6: without this flag, a 0.6 command warns about new oids
        )
    )


async def _write(parts: Parts, cluster: LocalCluster, data: bytes) -> bytes:
    _check_writable(cluster)
    request = read(pb.WriteRestoreRequest, data)
    rows = parts.joined(request.list, request.offset, request.rows, request.bytes_left)
    if rows is None:
        return b""
    return answer(pb.WriteRestoreResponse(rows=await cluster.write(_name(request.name), rows, request.position)))


async def _finish_restore(cluster: LocalCluster, data: bytes) -> bytes:
    request = read(pb.FinishRestoreRequest, data)
    end = cluster.cancel_restore if request.cancel else cluster.finish_restore
    await end(_name(request.name))
    return b""


def _check_writable(cluster: LocalCluster) -> None:
    """Raise 25006 early if the restore's final commit would be refused."""
    gate = cluster.instance.store.coordinator.write_gate
    if gate.is_shut:
        raise gate.refusal("a restore")


def _name(given: str) -> str:
    if not given or len(given) > 100 or not given.isascii() or not given.isprintable():
        raise QueryError("a backup name must have 1 to 100 printable ASCII characters", "22023")
    return given


_CALLS: Mapping[str, Call] = {
    "CreateBackup": _create,
    "ListBackups": _list,
    "RestoreBackup": _restore,
    "HoldHistory": _hold,
    "KeepHistory": _keep,
    "ReleaseHistory": _release,
    "FinishRestore": _finish_restore,
}
