"""Writes one line of the audit log."""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Final

from shardforge.errors import DatabaseError

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)

log = logging.getLogger("shardforge.audit")
log.setLevel(logging.INFO)  # the level of the node's log must not silence it


def write_line(now_us: int, fields: Mapping[str, object]) -> None:
    """Write the fields as JSON. It is printable ASCII, so no reader finds a line break in a user's text."""
    moment = _EPOCH + timedelta(microseconds=now_us)
    log.info(json.dumps({"timestamp": f"{moment:%Y-%m-%dT%H:%M:%S.%f}Z", **fields}))


def sqlstate_of(error: BaseException) -> str:
    """All that a line says of a failure. The message may quote a secret."""
    if isinstance(error, DatabaseError):
        return error.sqlstate
    return "XX000" if isinstance(error, Exception) else "57014"
