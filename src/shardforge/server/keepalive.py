"""Applies PostgreSQL's TCP keepalive settings, which determine how soon a vanished client is detected.

Keepalive is enabled on every client connection. Without a setting, the system's defaults apply.
"""

from __future__ import annotations

import contextlib
import socket

from shardforge.sql.session.settings.values import Settings

_OPTIONS = {
    "tcp_keepalives_idle": "TCP_KEEPIDLE",
    "tcp_keepalives_interval": "TCP_KEEPINTVL",
    "tcp_keepalives_count": "TCP_KEEPCNT",
    "tcp_user_timeout": "TCP_USER_TIMEOUT",
}
NAMES = frozenset(_OPTIONS)


def keep_alive(sock: socket.socket, settings: Settings) -> None:
    """Apply a session's keepalive settings to its socket. A value of 0 leaves the option unchanged."""
    for name, option in _OPTIONS.items():
        value = int(settings.show(name))
        if value and hasattr(socket, option):
            with contextlib.suppress(OSError):  # it may be closed already
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
