"""ShardForge: a distributed, PostgreSQL-compatible SQL database in Python."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

    from shardforge.client import Client

__version__ = "0.7.0"


def connect(
    place: str | Path = "",
    *,
    user: str = "",
    password: str | None = None,
    database: str = "",
    tls: bool | str | Path = False,
) -> Client:
    """Return a client for a server, or for an embedded node that runs in this process.

    For a server, `place` is "host:port", a `postgresql://` URL or a libpq connection string. For an embedded node, it
    is a directory such as "./data", or ":memory:" (the default).

    with shardforge.connect("127.0.0.1:5432") as database:
        frame = database.query("SELECT region, sum(amount) FROM sale GROUP BY region").df()
    """
    embedded = import_module("shardforge.embedded")  # by name, because every module imports this package
    client: Client = embedded.open_database(place, user=user, password=password, database=database, tls=tls)
    return client
