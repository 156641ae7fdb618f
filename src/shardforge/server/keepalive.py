"""How long it takes to notice that a client has gone without a word: TCP's keepalive, by PostgreSQL's settings.

Every client's connection has it. Without a setting, the system decides when the probes are sent.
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
    """Have a connection probed as a session asks for; 0 leaves a setting as it is."""
    for name, option in _OPTIONS.items():
        value = int(settings.show(name))
        if value and hasattr(socket, option):
            with contextlib.suppress(OSError):  # it may be closed already
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
