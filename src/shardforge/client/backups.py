"""Implements `backup.Cluster` over the gRPC API, so that backups and restores can run on a client."""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

from msgspec import msgpack

from shardforge.backup.archive import Archive
from shardforge.backup.cluster import NO_TIMESTAMP, Held, Landing, Page
from shardforge.backup.destination import StoredDestination
from shardforge.backup.plan import CLUSTER_KEYS, Selection
from shardforge.backup.transfer import again
from shardforge.ids import Timestamp
from shardforge.shard.timeline.timeline import Segment
from shardforge.txn.feeds.history import Wanted
from shardforge.v1 import database_pb2 as pb

Call = Callable[[str, object, float | None], Awaitable[Any]]
"""Calls an API method, given its name, request and timeout."""

CALL_SECONDS = 60.0
MIN_BYTES_PER_SECOND = 16_000
"""A call's timeout is CALL_SECONDS plus the time to send its bytes at this rate."""
REQUEST_BYTES_MAX = (16 << 20) - (64 << 10)
"""The maximum bytes of catalog or row data per request, just below the request size limit."""


class RemoteCluster:
    """The cluster interface that backups need, implemented with a client's calls."""

    def __init__(self, call: Call) -> None:
        self._call = call

    async def hold(self, name: str) -> Held:
        """Create a named protected timestamp, which retains old row versions from now on."""
        response = await self._call("HoldHistory", pb.HoldHistoryRequest(name=name), CALL_SECONDS)
        last, full = Timestamp(response.last), Timestamp(response.last_full)
        timeline = tuple(Segment(Timestamp(one.timestamp), one.time_us) for one in response.timeline)
        extra_fields = (response.cluster_id, Timestamp(response.newest), response.keep_seconds)
        return Held(Timestamp(response.timestamp), last, full, response.size_bytes, timeline, *extra_fields)

    async def keep(
        self,
        name: str,
        timestamp: Timestamp,
        seconds: float,
        *,
        versions: bool,
        since: Timestamp = NO_TIMESTAMP,
        must_exist: bool = False,
    ) -> None:
        """Renew the named protected timestamp for `seconds`, and move it to `timestamp`."""
        request = pb.KeepHistoryRequest(
            name=name, timestamp=timestamp, seconds=seconds, versions=versions, since=since, must_exist=must_exist
        )
        await self._call("KeepHistory", request, CALL_SECONDS)

    async def release(self, name: str) -> None:
        """Release the named protected timestamp."""
        await self._call("ReleaseHistory", pb.ReleaseHistoryRequest(name=name), CALL_SECONDS)

    async def read(self, wanted: Wanted, cursor: bytes) -> Page:
        """Fetch the page of requested row versions that starts at `cursor`."""
        request = pb.ReadHistoryRequest(after=wanted.after, since=wanted.since, until=wanted.until, cursor=cursor)
        request.takes_compressed = True
        response = await self._call("ReadHistory", request, CALL_SECONDS)
        parts, length = [response.versions], len(response.versions)
        while length < response.page_bytes:
            request.offset = length
            expected = response.page_bytes, response.page_crc
            response = await self._call("ReadHistory", request, CALL_SECONDS)
            if (response.page_bytes, response.page_crc) != expected:
                raise again("the request reached another node, which returned a different page")
            parts.append(response.versions)
            length += len(response.versions)
        keys = response.first_key, response.last_key
        return Page(b"".join(parts), response.count, *keys, response.cursor, response.passed, response.compressed)

    async def begin_restore(self, name: str, catalog: bytes, wanted: Selection) -> Landing:
        """Send the backup's catalog, to start or resume the named restore."""
        rows = msgpack.decode(catalog, type=list[tuple[bytes, bytes]])
        request = partial(
            pb.BeginRestoreRequest,
            name=name,
            database=wanted.database,
            table=wanted.table,
            new_name=wanted.name,
            cluster_rows=msgpack.encode([row for row in rows if row[0] in CLUSTER_KEYS]),
        )
        catalog = msgpack.encode([row for row in rows if row[0] not in CLUSTER_KEYS])
        response = await self._send("BeginRestore", request, "catalog", catalog)
        spans, notices = [(span.start, span.end) for span in response.spans], list(response.notices)
        return Landing(spans, response.position, notices, dict(response.losses))

    async def write(self, name: str, data: bytes, position: bytes) -> int:
        """Send encoded rows of a restore, and return the row count in the response.

        With these rows, the restored data is complete up to `position`.
        """
        request = partial(pb.WriteRestoreRequest, name=name, position=position)
        return int((await self._send("WriteRestore", request, "rows", data)).rows)

    async def _send(self, call: str, request: Callable[..., object], field: str, data: bytes) -> Any:
        """Send `data` in as many requests as needed, one part in the `field` of each. Returns the last response."""
        transfer_id, start = secrets.token_bytes(8), 0
        while True:
            part = data[start : start + REQUEST_BYTES_MAX]
            remaining = len(data) - start - len(part)
            message = request(**{field: part}, list=transfer_id, offset=start, bytes_left=remaining)
            response = await self._call(call, message, CALL_SECONDS + len(part) / MIN_BYTES_PER_SECOND)
            if not remaining:
                return response
            start += len(part)

    async def finish_restore(self, name: str) -> None:
        """Make all restored data visible atomically."""
        await self._call("FinishRestore", pb.FinishRestoreRequest(name=name), CALL_SECONDS)

    async def cancel_restore(self, name: str) -> None:
        """Remove the restored data, unless the restore has finished."""
        await self._call("FinishRestore", pb.FinishRestoreRequest(name=name, cancel=True), CALL_SECONDS)


async def archive_at(destination: str | Path, key_file: str | Path | None, *, create: bool = False) -> Archive:
    """Open the backup archive in a directory or an object store."""
    key = None if key_file is None else Path(key_file)
    return await Archive.open(await StoredDestination.open(str(destination), create=create), key, create=create)
