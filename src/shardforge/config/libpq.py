"""Refuses cleartext password authentication on the PostgreSQL connections of commands and subscriptions.

By default libpq sends the cleartext password to any server that requests it. Source: PostgreSQL 16, section 34.1.2
(require_auth).
"""

from __future__ import annotations

from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict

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
    defaults = {one.keyword.decode(): one.val.decode() for one in psycopg.pq.Conninfo.get_defaults() if one.val}
    given = defaults | conninfo_to_dict(dsn) | {name: value for name, value in options.items() if value is not None}
    protected = ("verify-full", "verify-ca", "require") if is_foreign else ("verify-full",)
    hosts = str(given.get("hostaddr") or given.get("host", "")).split(",")
    is_local_secret = is_private_secret(str(given.get("password", ""))) and all(map(is_loopback, hosts))
    is_safe = given.get("sslmode") in protected or is_local_secret
    if is_safe or "require_auth" in given:
        return {}
    return {"require_auth": "!password" if is_foreign else "!password,!md5"}
