"""All that is here only for nodes of the previous release, 0.3.0. The next release deletes this module.

Every layer that sends messages may import it. So a message of a higher layer stands here as bytes.
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.rpc.calls import Method
from shardforge.versions import OLDEST

RELEASE: Final = "0.3.0"
CALLS_ITSELF: Final = "0.1.0"
"""The number that its nodes report."""

REPORT_WITH_BOOK: Final = Method("report", bytes, bytes, 1.0)
"""Gives a node the whole `AddressBook`, whether it has it or not, and asks for its `NodeReport`."""


def release_of(reported: str) -> str:
    """The release of a member that has reported this number."""
    return RELEASE if reported == CALLS_ITSELF else reported


def completed_status(status: dict[str, Any]) -> dict[str, Any]:
    """A status document as this release makes it, also if a controller of the previous one has made it."""
    new = {"holds_version": False, "excluded": False, "clock_offset_us": 0, "clock_wrong": False}
    nodes = [{**new, **node, "version": release_of(node["version"])} for node in status["nodes"]]
    return {"cluster_version": OLDEST.label, "cut_links": [], **status, "nodes": nodes}
