"""Determines the address at which other nodes reach this one, even if it listens on a wildcard address."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Iterable

from shardforge.config import ClusterConfig, join_address, split_address
from shardforge.config.values import is_loopback, is_wildcard
from shardforge.ids import NodeId
from shardforge.node.reports import AddressBook

log = logging.getLogger("shardforge.cluster")


class OwnAddress:
    """A callable that returns this node's address.

    It uses the first of these that is known and usable: `advertise_address`, the node's own entry in `join`,
    `bind_address` unless it is a wildcard, or the source address of its route to other nodes.
    """

    def __init__(self, config: ClusterConfig, machine: NodeId | None) -> None:
        self.listening = split_address(config.bind_address)
        self._config = config
        self._machine = machine
        self._found = ""

    def __call__(self) -> str:
        """Return the best address known so far."""
        return self._config.advertise_address or self._found or join_address(*self.listening)

    def note_listed(self, address: str) -> None:
        """Record that `address`, an entry of the `cluster.join` list, has turned out to be this node's own."""
        host, port = split_address(address)
        named = not host.replace(".", "").isdecimal() and ":" not in host
        if port == self.listening[1] and (named or is_wildcard(self.listening[0])):
            self._found = address

    async def find(self, book: AddressBook) -> None:
        """Derive the address from those of the members."""
        first = dict(book.nodes).get(self._machine or NodeId(0), "")
        if first in self._config.seeds and is_wildcard(self.listening[0]):  # a certificate may cover only that name
            self._found = join_address(split_address(first)[0], self.listening[1])
        await self.locate(address for _, address in book.nodes if address and address != self())

    async def locate(self, others: Iterable[str]) -> None:
        """Derive the address from the route to other nodes, unless it is already known."""
        if self._config.advertise_address or not is_wildcard(self.listening[0]):
            return
        for other in others:
            if self._found and not is_loopback(split_address(self._found)[0]):
                return
            host, port = split_address(other)
            if not is_wildcard(host) and (own := await self._source_address(host, port)):
                self._found = join_address(own, self.listening[1])

    async def _source_address(self, host: str, port: int) -> str:
        family = socket.AF_INET6 if ":" in self.listening[0] else socket.AF_INET
        try:
            places = await asyncio.get_running_loop().getaddrinfo(host, port, family=family, type=socket.SOCK_DGRAM)
            with socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.connect(places[0][4])  # this only selects the route, and sends nothing
                return str(probe.getsockname()[0])
        except OSError as error:
            log.debug("there is no route to %s: %s", host, error)
            return ""
