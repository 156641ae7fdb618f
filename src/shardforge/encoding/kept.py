"""Defines the extensions to PostgreSQL's protocol for the Python client's pooled ("kept") connections.

Nodes and the client share these constants. `server/pgwire/kept.py` implements the server side.
"""

from __future__ import annotations

from typing import Final

OPTION: Final = "shardforge_client.keep"
"""The startup option that enables the extensions. With the value `PROVE`, even a trusted client must use SCRAM."""
PROVE: Final = "scram"
REUSABLE: Final = "shardforge.reusable"
"""A ParameterStatus that is "on" while the session is in the same state as after login."""
OWN: Final = "/*client*/"
"""The prefix of the client's internal statements. Only these may control transactions or COPY over the connection."""
TYPE_MARK: Final = "\x1f"
"""Separates a column's name from the name of its type, in a RowDescription."""
FAMILY_FIELD: Final = "Y"
"""The error field that holds the error's class in `shardforge.errors`."""
UNSENT_FIELD: Final = "X"
"""An error field that is present if the session became unusable before any part of the call ran."""
LOGIN_MARK: Final = "error="
"""The prefix of a login error's message, followed by the whole error in hex. libpq exposes only the message."""
COMMITTED_BEFORE: Final = "01S00"
"""The SQLSTATE that reports that a transaction with the same commit key (idempotency key) has already committed.

Its class is "warning", and the subclass is ShardForge's own.
"""
NEVER_STORED: Final = "2DS00"
"""The SQLSTATE at COMMIT of a retry whose earlier attempt has already committed under the same commit key.

The retry's own writes are never stored, so this error is raised if the client may have seen them. No driver or ORM
retries this SQLSTATE.
"""
