"""The worker job that hashes a checkpoint of one replica, so that `cluster verify` can compare the replicas."""

from __future__ import annotations

from pathlib import Path

from shardforge.sql.bulk.messages import DigestRequest
from shardforge.storage.digest import Summary, summarize_checkpoint


class Digesting:
    """Hashes all key-value pairs of a storage engine checkpoint."""

    def __init__(self, request: DigestRequest) -> None:
        self._path = Path(request.path)

    def digest(self) -> Summary:
        """Return the checkpoint's digest. Raises StorageError."""
        return summarize_checkpoint(self._path)

    def close(self) -> None:
        """Do nothing: the checkpoint is open only during `digest`."""
