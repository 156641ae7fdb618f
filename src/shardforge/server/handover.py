"""One address for the clients of all processes of a machine.

The first process accepts every connection. It hands each client on to the process that has the fewest, as an open
socket over a *link*: a pair of Unix sockets that the machine's parent process made. Nothing that the client has sent
was read by then, so TLS, passwords and everything else are as if it had connected there.
A first process that is *spared* takes a client only if no other one can.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from dataclasses import dataclass
from struct import Struct

REPORT = Struct("!II")
"""A process's report to the first one: the clients that it was ever handed over this link, and those it has now."""
NO_ROOM = 2**32 - 1
"""A process that would refuse clients says that it has this many, and gets none while another takes them."""
FULL_LEADER = 2**24
"""A full leader says that it has this many more, so it gets clients only if all others are full leaders too."""
REPORT_SECONDS = 0.1
"""How often it does, if something has changed."""
READ_BYTES = 512 * REPORT.size
PATIENCE_SECONDS = 1.0
"""A process that leaves a client waiting for so long gets no more until it has taken one."""
AT_ONCE_MAX = 64
"""The most clients that are taken in one pass of the event loop."""
LINK_BYTES = 1024 * 1024
"""The send buffer of a link, if the system allows it. Linux charges 768 bytes for each client on its way."""

log = logging.getLogger("shardforge.listener")


@dataclass(slots=True)
class Share:
    """The clients of another process, as the first one knows them."""

    handed: int = 0
    taken: int = 0
    present: int = 0
    progress_at: float = 0.0
    """When it last took a client, or had none to take."""
    has_reported: bool = False

    @property
    def clients(self) -> int:
        """The number of clients that it has, with those on their way."""
        return self.present + self.handed - self.taken

    def hangs(self, now: float) -> bool:
        """Whether clients wait for it, and have for a while."""
        return self.handed > self.taken and now - self.progress_at > PATIENCE_SECONDS

    def hand(self, now: float) -> None:
        """A client is on its way."""
        if self.handed == self.taken:
            self.progress_at = now
        self.handed += 1

    def hear(self, taken: int, present: int, now: float) -> None:
        """The process reports."""
        if taken != self.taken:
            self.progress_at = now
        self.taken, self.present, self.has_reported = taken, present, True


class Links:
    """The first process's links to the others."""

    def __init__(self, clients: Callable[[], int], is_spared: Callable[[], bool]) -> None:
        """`clients`: how many this process has itself. `is_spared`: whether it is kept for other work now."""
        self._clients = clients
        self._is_spared = is_spared
        self._shares: dict[socket.socket, Share] = {}
        self.on_report: Callable[[], None] = lambda: None

    def __len__(self) -> int:
        """How many processes have reported their clients."""
        return sum(share.has_reported for share in self._shares.values())

    def add(self, link: socket.socket) -> None:
        """A process is ready for clients."""
        link.setblocking(False)
        link.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, LINK_BYTES)
        self._shares[link] = Share()
        asyncio.get_running_loop().add_reader(link, self._read, link)

    def _read(self, link: socket.socket) -> None:
        try:
            said = link.recv(READ_BYTES)
        except BlockingIOError, InterruptedError:
            return
        except OSError:
            said = b""
        if said:  # whole reports, of which the last one counts
            taken, present = REPORT.unpack(said[-REPORT.size :])
            self._shares[link].hear(taken, present, asyncio.get_running_loop().time())
            asyncio.get_running_loop().call_soon(self.on_report)
        else:
            self._end(link)

    def _end(self, link: socket.socket) -> None:
        """The process has ended, and its clients with it."""
        asyncio.get_running_loop().remove_reader(link)
        del self._shares[link]
        link.close()

    def hand_on(self, client: socket.socket) -> bool:
        """Give a client to the process with the fewest. False: that is this one, or no better one can take it.

        Among equals it is another one, because a first process may also be the controller.
        """
        now = asyncio.get_running_loop().time()
        for link in [link for link, share in self._shares.items() if share.hangs(now)]:
            self._read(link)  # amid a burst, this process may be the one that is late
        own = max(self._clients(), NO_ROOM - 1 if self._is_spared() else 0)
        willing = [link for link, share in self._shares.items() if share.clients <= own and not share.hangs(now)]
        for link in sorted(willing, key=lambda one: self._shares[one].clients):
            try:
                socket.send_fds(link, [b"c"], [client.fileno()])
            except OSError as error:  # it reads no more, or has just ended
                log.warning("a client could not be handed to another process: %s", error.strerror or error)
            else:
                self._shares[link].hand(now)
                return True
        return False

    def close(self) -> None:
        """Hand on nobody any more."""
        for link in list(self._shares):
            self._end(link)


class Intake:
    """Another process's link to the first one, which hands it clients until it ends."""

    def __init__(self, link: socket.socket, take: Callable[[socket.socket], None], clients: Callable[[], int]) -> None:
        """`clients`: how many this process has."""
        self._link = link
        self._take = take
        self._clients = clients
        self._taken = 0
        self._told = (-1, -1)
        self._timer: asyncio.TimerHandle | None = None
        link.setblocking(False)
        asyncio.get_running_loop().add_reader(link, self._read)
        self._report()

    def _read(self) -> None:
        for _ in range(AT_ONCE_MAX):
            try:
                said, descriptors, _, _ = socket.recv_fds(self._link, 1, 1)
            except BlockingIOError, InterruptedError:
                return
            except OSError:
                said, descriptors = b"", []
            if not said:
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
        now = self._taken, self._clients()
        if now != self._told:
            try:
                self._link.send(REPORT.pack(*now))
                self._told = now
            except OSError as error:  # it reads again later, or never
                log.debug("the first process does not read: %s", error)
        self._timer = asyncio.get_running_loop().call_later(REPORT_SECONDS, self._report)

    def close(self) -> None:
        """Take nobody any more: the first process has ended, or this one does."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            asyncio.get_running_loop().remove_reader(self._link)
            self._link.close()
