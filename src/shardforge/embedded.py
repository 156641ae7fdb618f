"""A node inside the user's own process, as `shardforge.connect` makes it."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import replace
from pathlib import Path
from types import TracebackType

import uvloop

from shardforge.client import Client, connect
from shardforge.client.calls import Target
from shardforge.config import Config
from shardforge.node import Node

logging.getLogger("shardforge").addHandler(logging.NullHandler())  # what a node logs is for who asks for it


def open_database(
    place: str | Path = "",
    *,
    user: str = "shardforge",
    password: str | None = None,
    database: str = "",
    tls: bool | str | Path = False,
) -> Client:
    """The implementation of `shardforge.connect`."""
    if isinstance(place, str) and place.rpartition(":")[2].isdecimal():
        return connect(place, user=user, password=password, database=database, tls=tls)
    return EmbeddedClient(Path(place) if place else None, user, database)


class EmbeddedClient(Client):
    """A client of a node that runs on a thread of this process, until `close`. `directory` None: in memory."""

    def __init__(self, directory: Path | None, user: str, database: str, extensions: Path | None = None) -> None:
        config = Config()
        cluster = replace(config.cluster, bind_address="127.0.0.1:0", data_directory=str(directory or ""))
        storage = config.storage if directory else replace(config.storage, engine="memory")
        monitoring = replace(config.monitoring, log_level="warning")  # its log goes to the user's terminal too
        self._node: Future[Node] = Future()
        self._end: Callable[[], object] = lambda: None
        sql = replace(config.sql, extension_directory=str(extensions or ""))
        config = replace(config, cluster=cluster, sql=sql, storage=storage, monitoring=monitoring)
        # The timers of uvloop do not read Python's clocks, which tests freeze.
        self._thread = threading.Thread(target=uvloop.run, args=(self._run(config),), name="shardforge", daemon=True)
        self._thread.start()
        host, port = self._node.result().address
        super().__init__(Target(f"{host}:{port}", user, None, database, tls=False))

    async def _run(self, config: Config) -> None:
        """The node's life."""
        ended, loop = asyncio.Event(), asyncio.get_running_loop()
        self._end = lambda: loop.call_soon_threadsafe(ended.set)
        node = Node(config)
        try:
            await node.start()
        except BaseException as error:  # noqa: BLE001  # raised where the client is made
            self._node.set_exception(error)
            return
        self._node.set_result(node)
        await ended.wait()
        await node.stop()

    @property
    def dsn(self) -> str:
        """Where any PostgreSQL driver reaches the node."""
        host, port = self._node.result().address
        return f"host={host} port={port} user=shardforge dbname=shardforge"

    def close(self) -> None:
        """End the connection, and stop the node."""
        if self._thread.is_alive():
            super().close()
            self._end()
            self._thread.join()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
