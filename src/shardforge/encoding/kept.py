"""What a node and the Python client add to PostgreSQL's protocol for a kept connection (`server/pgwire/kept.py`)."""

from __future__ import annotations

from typing import Final

OPTION: Final = "shardforge_client.keep"
"""The start-up option that asks for all this. With the value `PROVE`, even a trusted client is asked for SCRAM."""
PROVE: Final = "scram"
REUSABLE: Final = "shardforge.reusable"
"""A ParameterStatus: "on" while the session is as the login has left it."""
OWN: Final = "/*client*/"
"""Begins the client's own statements. Only these may control transactions, or copy through the connection."""
TYPE_MARK: Final = "\x1f"
"""Separates a column's name from the name of its type, in a RowDescription."""
FAMILY_FIELD: Final = "Y"
"""An error's class in `shardforge.errors`."""
UNSENT_FIELD: Final = "X"
"""Present in an error that has ended the session's use before anything of the call had run."""
LOGIN_MARK: Final = "error="
"""Precedes the whole error of a login, in hex, as its message. libpq gives its callers nothing but that text."""
COMMITTED_BEFORE: Final = "01S00"
"""The SQLSTATE that tells of a repeated commit key. Its class is "warning", and the subclass is ours."""
NEVER_STORED: Final = "2DS00"
"""The error at the COMMIT of a repetition that may have shown its writes. No driver or ORM retries its class."""
