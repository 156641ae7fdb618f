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
    """A client of a server, or of a node that runs in this process.

    `place` is "host:port", a `postgresql://` URL, a libpq string, a path such as "./data", or ":memory:" (the default).

    with shardforge.connect("127.0.0.1:5432") as database:
        frame = database.query("SELECT region, sum(amount) FROM sale GROUP BY region").df()
    """
    embedded = import_module("shardforge.embedded")  # by name, as all modules of the package import this one
    client: Client = embedded.open_database(place, user=user, password=password, database=database, tls=tls)
    return client
