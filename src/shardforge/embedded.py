"""Runs an embedded node inside the user's process, for `shardforge.connect`."""

from __future__ import annotations

import asyncio
import logging
import os
import re
import threading
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import replace
from pathlib import Path
from typing import Final

import uvloop

from shardforge import unpatched
from shardforge.adapters.recursion import start_with_deep_stack
from shardforge.client import Client, connect
from shardforge.client.addresses import DEFAULT_USER, is_connection_string
from shardforge.client.calls import Target
from shardforge.config import Config, values
from shardforge.config.private_secrets import new_secret
from shardforge.errors import QueryError
from shardforge.node import Environment, Node

MEMORY: Final = ":memory:"
_ADDRESSES: Final = re.compile(r"[^/]*:[0-9]+")
_FOLDER_NAME: Final = re.compile(r"(?!localhost$)\w[\w -]*", re.IGNORECASE)
_URL_PARTS: Final = re.compile(r"//[^/]*[:@]|\w.*(?:\?\w+=|@.*:[0-9])")
"""Detects a URL without a scheme: it has an authority, a query, or a user with a host and port."""

logging.getLogger("shardforge").addHandler(logging.NullHandler())  # log only if the application opts in


def open_database(
    place: str | Path, *, user: str, password: str | None, database: str, tls: bool | str | Path
) -> Client:
    """The implementation of `shardforge.connect`."""
    if isinstance(place, str) and (is_connection_string(place) or _ADDRESSES.fullmatch(place)):
        return connect(place, user=user, password=password, database=database, tls=tls)
    return EmbeddedClient(_directory(place) if place and place != MEMORY else None, user or DEFAULT_USER, database)


def _directory(place: str | Path) -> Path:
    """Return `place` as the path of a data directory. Raises: 22023 if it could also be a server's address.

    Otherwise a mistyped address would send the application's writes to a new local database.
    """
    text = os.fspath(place)
    first, slash, _ = text.partition("/")
    if not isinstance(place, str):
        is_directory = not values.is_address(text)
    elif _URL_PARTS.match(text):
        is_directory = False
    elif not first or first.startswith("."):
        is_directory = True
    else:
        is_directory = _FOLDER_NAME.fullmatch(first) is not None and (bool(slash) or Path(text).is_dir())
    if not is_directory:
        hint = 'Write a server as "host:5432" or "postgresql://...", and a directory as "./name" or "/path".'
        # Omit `place`, which may hold a password.
        raise QueryError("neither clearly a server nor a directory", "22023", hint=hint)
    return Path(text)


class EmbeddedClient(Client):
    """A client for a node that runs on a thread of this process until `close`, in memory if `directory` is None.

    The node is private: other local users can reach its port, but do not have the secret that `dsn` contains.
    """

    def __init__(self, directory: Path | None, user: str, database: str, extensions: Path | None = None) -> None:
        unpatched.require_threads()
        config = Config()
        cluster = replace(config.cluster, bind_address="127.0.0.1:0", data_directory=str(directory or ""))
        storage = config.storage if directory else replace(config.storage, engine="memory")
        monitoring = replace(config.monitoring, log_level="warning")  # its log also goes to the user's terminal
        self._secret = new_secret()
        self._node: Future[Node] = Future()
        self._end: Callable[[], object] = lambda: None
        sql = replace(config.sql, extension_directory=str(extensions or ""))
        config = replace(config, cluster=cluster, sql=sql, storage=storage, monitoring=monitoring)
        # uvloop's timers ignore Python's clocks, which tests may freeze.
        self._thread = threading.Thread(target=uvloop.run, args=(self._run(config),), name="shardforge", daemon=True)
        start_with_deep_stack(self._thread)
        host, port = self._node.result().address
        super().__init__(Target(f"{host}:{port}", user, self._secret, database, tls=False))

    async def _run(self, config: Config) -> None:
        """Start the node, and run it until `close`."""
        ended, loop = asyncio.Event(), asyncio.get_running_loop()
        self._end = lambda: loop.call_soon_threadsafe(ended.set)
        node = Node(config, Environment(secret=self._secret))
        try:
            await node.start()
        except BaseException as error:  # noqa: BLE001  # re-raised by the constructor
            self._node.set_exception(error)
            return
        self._node.set_result(node)
        await ended.wait()
        await node.stop()

    @property
    def dsn(self) -> str:
        """A connection string for any PostgreSQL driver. Its password changes at each start, and works for any role."""
        host, port = self._node.result().address
        return f"host={host} port={port} user=shardforge password={self._secret} dbname=shardforge"

    def close(self) -> None:
        """Close the connections and stop the node."""
        if self._thread.is_alive():
            super().close()
            self._end()
            self._thread.join()
