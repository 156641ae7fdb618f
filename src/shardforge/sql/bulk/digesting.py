"""The worker job that computes the digest of an engine's copy (a checkpoint), for `cluster verify`."""

from __future__ import annotations

from pathlib import Path

from shardforge.sql.bulk.messages import DigestRequest
from shardforge.storage.digest import Summary, summary_of_copy


class Digesting:
    """Digests all key-value pairs of a copy."""

    def __init__(self, request: DigestRequest) -> None:
        self._path = Path(request.path)

    def digest(self) -> Summary:
        """Return the summary of the copy. Raises StorageError."""
        return summary_of_copy(self._path)

    def close(self) -> None:
        """Do nothing: the copy is open only while it is read."""
