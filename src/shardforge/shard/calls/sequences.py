"""Defines the call for sequence values. The controller (the meta shard's leader) serves it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar

from shardforge.shard.calls.messages import Answer, Call
from shardforge.versions import ClusterVersion


class AskSequences(Call["SequenceResults"], frozen=True, tag=35):
    """Carries a process's requests for one or more sequences.

    Only a call with a single request waits for the disk, so that no sequence delays another.
    """

    since: ClassVar[ClusterVersion] = ClusterVersion.V0_7

    incarnation: int
    requests: bytes
    """A list, which the SQL layer encodes and decodes."""


class SequenceResults(Answer, frozen=True, tag=131):
    results: Sequence[tuple[int, int] | None]
    """The result of each request, or None if it has to wait and must therefore be sent alone."""
