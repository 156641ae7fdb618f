"""The rule for who has to prove a password, and the error for a wrong proof. All protocols go by them."""

from __future__ import annotations

import ipaddress

from shardforge.config import SecurityConfig
from shardforge.errors import NetworkError


def needs_password(security: SecurityConfig, host: str) -> bool:
    """Whether a client from `host` must prove a password. An empty host is a local socket."""
    if security.authentication == "trust":
        return False
    if security.authentication == "scram-sha-256":
        return True
    return bool(host) and not ipaddress.ip_address(host.split("%")[0]).is_loopback


def failed(user: str) -> NetworkError:
    """The one answer to every kind of wrong password, unknown role included."""
    return NetworkError(f'password authentication failed for user "{user}"', "28P01")
