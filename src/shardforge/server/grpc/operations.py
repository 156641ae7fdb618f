"""Extracts what the audit log records about administrative gRPC calls, such as backups and joins. PURE."""

from __future__ import annotations

from typing import Any, Final

from shardforge.errors import NetworkError
from shardforge.server.audit import NAME_MAX
from shardforge.server.grpc.requests import read
from shardforge.v1 import database_pb2 as pb

PAGES: Final = frozenset({"ReadHistory", "WriteRestore"})
"""The calls that transfer a backup's pages. They are not audited, because a backup or restore makes thousands.

Its first and last calls are audited.
"""
_LOGGED_FIELDS: Final = frozenset(
    {
        "destination",
        "full",
        "take_over",
        "name",
        "database",
        "table",
        "new_name",
        "cancel",
        "node_id",
        "node_name",
        "address",
    }
)
"""Only these request fields are logged, so that a new field cannot leak a secret by accident."""


def described(method: str, data: bytes) -> tuple[str, dict[str, object]]:
    """Return the command name and the details of a call."""
    try:
        request: Any = read(getattr(pb, f"{method}Request"), data)
    except NetworkError:  # the call's handler rejects it
        return method, {}
    if method == "Operate":
        return request.method, {}
    return method, {field.name: _shown(value) for field, value in request.ListFields() if field.name in _LOGGED_FIELDS}


def _shown(value: object) -> object:
    if not isinstance(value, str):
        return value
    may_have_credentials = ":" in value and any(sign in value for sign in "@?#")
    return "<redacted>" if may_have_credentials else value[:NAME_MAX]
