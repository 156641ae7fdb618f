"""Distributes the clients of a machine's single address among its processes.

The first process accepts every connection. It passes each client's open socket to the process with the fewest clients,
over a *link*: a Unix socket pair created by the machine's parent process. The other processes report their client
counts back over the same links. No client data has been read when a socket is passed, so TLS, authentication and
everything else work as if the client had connected to the receiving process.

If the first process is reserved for other work (*spared*), it keeps a client only if no other process can take it.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from dataclasses import dataclass
from struct import Struct

REPORT = Struct("!II")
"""A report to the first process: the total of clients received over the link, and the number connected now."""
NO_ROOM = 2**32 - 1
"""The client count that a process reports if it would refuse clients.

It is then sent no clients as long as another process accepts them.
"""
FULL_LEADER = 2**24
"""A saturated shard leader adds this to its reported count, so it gets clients only if all processes are saturated."""
REPORT_SECONDS = 0.1
"""The interval at which a process reports, if its counts have changed."""
READ_BYTES = 512 * REPORT.size
PATIENCE_SECONDS = 1.0
"""A process that leaves a client waiting for this time gets no more clients until it has taken one."""
BATCH_MAX = 64
"""The maximum number of clients taken in one iteration of the event loop."""
LINK_BYTES = 1024 * 1024
"""The send buffer size of a link, if the system allows it. Linux charges 768 bytes for each client in transit."""

log = logging.getLogger("shardforge.listener")


@dataclass(slots=True)
class Share:
    """The first process's view of another process's clients."""

    handed: int = 0
    taken: int = 0
    present: int = 0
    """`handed` counts the clients sent to the process. `taken` (received) and `present` (connected) are as reported."""
    progress_at: float = 0.0
    """The time when the process last took a client, or had none waiting."""
    has_reported: bool = False

    @property
    def clients(self) -> int:
        """The number of the process's clients, including those in transit."""
        return self.present + self.handed - self.taken

    def hangs(self, now: float) -> bool:
        """Whether the process has left clients waiting in its link for longer than `PATIENCE_SECONDS`."""
        return self.handed > self.taken and now - self.progress_at > PATIENCE_SECONDS

    def hand(self, now: float) -> None:
        """Record that a client was sent to the process."""
        if self.handed == self.taken:
            self.progress_at = now
        self.handed += 1

    def hear(self, taken: int, present: int, now: float) -> None:
        """Record a report from the process."""
        if taken != self.taken:
            self.progress_at = now
        self.taken, self.present, self.has_reported = taken, present, True


class Links:
    """The first process's links to the others."""

    def __init__(self, clients: Callable[[], int], is_spared: Callable[[], bool]) -> None:
        """`clients` returns this process's own client count. `is_spared` is whether it is reserved for other work."""
        self._clients = clients
        self._is_spared = is_spared
        self._shares: dict[socket.socket, Share] = {}
        self.on_report: Callable[[], None] = lambda: None

    def __len__(self) -> int:
        """Return the number of processes that have reported their clients."""
        return sum(share.has_reported for share in self._shares.values())

    def add(self, link: socket.socket) -> None:
        """Add the link of a process that is ready for clients."""
        link.setblocking(False)
        link.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, LINK_BYTES)
        self._shares[link] = Share()
        asyncio.get_running_loop().add_reader(link, self._read, link)

    def _read(self, link: socket.socket) -> None:
        try:
            data = link.recv(READ_BYTES)
        except BlockingIOError, InterruptedError:
            return
        except OSError:
            data = b""
        if data:  # only whole reports arrive, and the last one wins
            taken, present = REPORT.unpack(data[-REPORT.size :])
            self._shares[link].hear(taken, present, asyncio.get_running_loop().time())
            asyncio.get_running_loop().call_soon(self.on_report)
        else:
            self._remove_link(link)

    def _remove_link(self, link: socket.socket) -> None:
        """Remove the link of a process that has exited."""
        asyncio.get_running_loop().remove_reader(link)
        del self._shares[link]
        link.close()

    def hand_on(self, client: socket.socket, is_direct: bool = False) -> bool:
        """Pass a client to the process with the fewest clients. Returns False if this process should keep it.

        Ties go to another process, because the first process may also be the controller. A client of the direct port
        stays, unless this process has been reserved since it opened that port.
        """
        if is_direct and not self._is_spared():
            return False
        now = asyncio.get_running_loop().time()
        for link in [link for link, share in self._shares.items() if share.hangs(now)]:
            self._read(link)  # its report may just be unread, if this process is busy with a burst of clients
        own = max(self._clients(), NO_ROOM - 1 if self._is_spared() else 0)
        candidates = [link for link, share in self._shares.items() if share.clients <= own and not share.hangs(now)]
        for link in sorted(candidates, key=lambda one: self._shares[one].clients):
            try:
                socket.send_fds(link, [b"c"], [client.fileno()])
            except OSError as error:  # the other process has stopped reading, or has just exited
                log.warning("a client could not be handed to another process: %s", error.strerror or error)
            else:
                self._shares[link].hand(now)
                return True
        return False

    def close(self) -> None:
        """Close all links."""
        for link in list(self._shares):
            self._remove_link(link)


class Intake:
    """Another process's end of its link, over which it receives clients from the first process."""

    def __init__(self, link: socket.socket, take: Callable[[socket.socket], None], clients: Callable[[], int]) -> None:
        """`clients` returns this process's client count."""
        self._link = link
        self._take = take
        self._clients = clients
        self._taken = 0
        self._last_report = (-1, -1)
        self._timer: asyncio.TimerHandle | None = None
        link.setblocking(False)
        asyncio.get_running_loop().add_reader(link, self._read)
        self._report()

    def _read(self) -> None:
        for _ in range(BATCH_MAX):
            try:
                data, descriptors, _, _ = socket.recv_fds(self._link, 1, 1)
            except BlockingIOError, InterruptedError:
                return
            except OSError:
                data, descriptors = b"", []
            if not data:
                self.close()
                return
            self._taken += 1
            if not descriptors:
                log.error("a client was lost: this process has no file descriptor left")
            for descriptor in descriptors:
                client = socket.socket(fileno=descriptor)
                client.set_inheritable(False)
                client.setblocking(False)
                self._take(client)

    def _report(self) -> None:
        counts = self._taken, self._clients()
        if counts != self._last_report:
            try:
                self._link.send(REPORT.pack(*counts))
                self._last_report = counts
            except OSError as error:  # the next report retries
                log.debug("could not report to the first process: %s", error)
        self._timer = asyncio.get_running_loop().call_later(REPORT_SECONDS, self._report)

    def close(self) -> None:
        """Stop receiving clients, because the first process has exited or this one is stopping."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            asyncio.get_running_loop().remove_reader(self._link)
            self._link.close()
