"""Exposes one process's Raft logs to pg_stat_wal and pg_ls_waldir."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from shardforge.ids import ShardId
from shardforge.ports import Blocking
from shardforge.shard.host.host import Host
from shardforge.sql.catalog.relations import ListedFile
from shardforge.storage.wal.log import RaftLog
from shardforge.telemetry.counters import LogTotals


class Logs:
    """The counters and the files of a host's logs."""

    def __init__(self, host: Host, blocking: Blocking) -> None:
        self._host, self._blocking = host, blocking

    def totals(self) -> LogTotals:
        """Return the totals written since the process started."""
        counters = self._host.counters
        return LogTotals(counters.entries, counters.bytes, counters.appends, counters.syncs, counters.sync_ns)

    async def files(self) -> list[ListedFile]:
        """List the segments. A name has 8 hexadecimal digits each for the node, the shard and the segment number.

        Monitoring tools count only names of 24 hexadecimal digits, like those of PostgreSQL's WAL segments.
        """
        logs = {replica.id: replica.machine.log for replica in self._host.replicas}
        folders = {shard: log.folder for shard, log in logs.items() if isinstance(log, RaftLog)}
        return await self._blocking.run(lambda: _segments(self._host.node, folders))


def _segments(node: int, folders: dict[ShardId, Path]) -> list[ListedFile]:
    found = []
    for shard, folder in folders.items():
        for path in folder.glob("*.log"):
            with suppress(FileNotFoundError):  # the log was truncated meanwhile, or its replica was removed
                status = path.stat()
                name = f"{node:08X}{shard:08X}{int(path.stem):08X}"
                found.append(ListedFile(name, status.st_size, status.st_mtime_ns // 1000))
    return found
