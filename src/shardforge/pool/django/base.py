"""Django's PostgreSQL backend, with a `TenantPool` as its pool. `OPTIONS["pool"]` has the pool's arguments.

Django has no setting for the class of its pool, so this uses private members of its backend. The extra
`shardforge[django]` therefore pins its minor version.
"""

from __future__ import annotations

from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db.backends.base.base import NO_DB_ALIAS
from django.db.backends.postgresql import base

from shardforge.pool.psycopg import TenantPool


class DatabaseWrapper(base.DatabaseWrapper):  # type: ignore[misc]  # Django has no type annotations
    """One thread's access to a database. All threads share the pool."""

    @property
    def pool(self) -> Any:
        """The database's pool, which is created at the first call."""
        if self.alias != NO_DB_ALIAS and self.alias not in self._connection_pools:
            options = self.settings_dict["OPTIONS"].get("pool")
            if not isinstance(options, dict) or "table" not in options:
                raise ImproperlyConfigured('OPTIONS must have "pool": {"table": a table with the shard key}.')
            if self.settings_dict["CONN_MAX_AGE"] != 0:
                raise ImproperlyConfigured("CONN_MAX_AGE must be 0, so that each request checks out a connection.")
            parameters = self.get_connection_params() | {"autocommit": True}
            if self.settings_dict["CONN_HEALTH_CHECKS"]:
                options = {"check": TenantPool.check_connection, **options}
            pool = TenantPool(kwargs=parameters, open=False, configure=self._configure_connection, **options)
            self._connection_pools.setdefault(self.alias, pool)  # a pool that loses the race was never opened
        return super().pool
