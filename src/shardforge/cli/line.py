"""Defines the messages on a *line*: the Unix socket pair between a node's process and the process that started it."""

from __future__ import annotations

from struct import Struct

MESSAGE = Struct("!cQ")
"""A message on the line: one of the kinds below, and a number."""
READY = b"r"
"""To the parent: this process is serving. The number is its node id."""
LINK = b"l"
"""From the parent: carries a socket connected to another process."""
EXITED = b"x"
"""From the parent: a sibling process has exited. The number is its incarnation, which identifies that run of it."""
LINGER = b"u"
"""From the parent: keep serving, but report unready for a while (`Node.linger`).

To the parent: the number is the maximum seconds that this will take, or 0 when it is done.
"""
DRAIN = b"d"
"""From the parent: disconnect the clients but keep serving shards. To the parent: the clients are gone."""

EXIT_FAILED = 1
EXIT_LEFT = 10
"""The exit code of a node that has left its cluster."""
EXIT_ORPHANED = 11
