"""Opens the PostgreSQL connections of our commands and client, so that no server can ask for the password itself.

By default libpq sends it to any server that asks. Source: PostgreSQL 16, section 34.1.2 (require_auth).
"""

from __future__ import annotations

from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict

from shardforge.config.private_secrets import is_private_secret
from shardforge.config.values import is_loopback


def connect(dsn: str = "", *, is_foreign: bool = False, **options: Any) -> psycopg.Connection[Any]:
    """As `psycopg.connect`. A `require_auth` of the user's holds. Raises psycopg.Error.

    `is_foreign`: the server is no node. It may use MD5, or LDAP over any TLS, as managed PostgreSQL services do.
    """
    return psycopg.connect(dsn, **options | restriction(dsn, is_foreign=is_foreign, **options))


def restriction(dsn: str, *, is_foreign: bool, **options: Any) -> dict[str, Any]:
    """The `require_auth` that `connect` adds, if any."""
    defaults = {one.keyword.decode(): one.val.decode() for one in psycopg.pq.Conninfo.get_defaults() if one.val}
    given = defaults | conninfo_to_dict(dsn) | {name: value for name, value in options.items() if value is not None}
    protected = ("verify-full", "verify-ca", "require") if is_foreign else ("verify-full",)
    hosts = str(given.get("hostaddr") or given.get("host", "")).split(",")
    is_local_secret = is_private_secret(str(given.get("password", ""))) and all(map(is_loopback, hosts))
    is_safe = given.get("sslmode") in protected or is_local_secret
    if is_safe or "require_auth" in given:
        return {}
    return {"require_auth": "!password" if is_foreign else "!password,!md5"}
