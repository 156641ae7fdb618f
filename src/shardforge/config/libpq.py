"""Refuses cleartext password authentication on the PostgreSQL connections of commands and subscriptions.

By default libpq sends the cleartext password to any server that requests it. Source: PostgreSQL 16, section 34.1.2
(require_auth).
"""

from __future__ import annotations

import os
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from shardforge.config.private_secrets import is_private_secret
from shardforge.config.values import is_loopback


def connect(dsn: str = "", *, is_foreign: bool = False, **options: Any) -> psycopg.Connection[Any]:
    """Like `psycopg.connect`. A `require_auth` set by the user takes precedence. Raises psycopg.Error.

    `is_foreign` means that the server is not a ShardForge node. Such a server may use MD5. It may also request the
    cleartext password, as LDAP does, under any sslmode that requires TLS. Managed PostgreSQL services rely on both.
    """
    return psycopg.connect(dsn, **options | restriction(dsn, is_foreign=is_foreign, **options))


def restriction(dsn: str, *, is_foreign: bool, **options: Any) -> dict[str, Any]:
    """Return the `require_auth` option that `connect` adds, if any."""
    given = effective_options(dsn, options)
    protected = ("verify-full", "verify-ca", "require") if is_foreign else ("verify-full",)
    hosts = given.get("hostaddr", given.get("host", "")).split(",")
    if "service" in given:  # psycopg also resolves the host, and ignores the service file
        resolved = conninfo_to_dict(dsn, host=options.get("host")).get("host", os.getenv("PGHOST"))
        hosts += str(resolved).split(",") if resolved else []
    is_local_secret = is_private_secret(given.get("password", "")) and all(map(is_loopback, hosts))
    is_safe = given.get("sslmode") in protected or is_local_secret
    if is_safe or "require_auth" in given:
        return {}
    return {"require_auth": "!password" if is_foreign else "!password,!md5"}


def effective_options(dsn: str, options: dict[str, Any]) -> dict[str, str]:
    """Return the options that libpq combines from the arguments, a service file and the environment.

    libpq reveals them only on a connection. The invalid port makes this one fail before it opens a socket.
    """
    keywords = {one.keyword.decode() for one in psycopg.pq.Conninfo.get_defaults()}
    probe = {name: value for name, value in options.items() if name in keywords}
    probe |= {"port": "none", "passfile": f"{os.devnull}/none"}
    connection = psycopg.pq.PGconn.connect_start(make_conninfo(dsn, **probe).encode())
    try:
        return {one.keyword.decode(): one.val.decode(errors="replace") for one in connection.info if one.val}
    finally:
        connection.finish()
