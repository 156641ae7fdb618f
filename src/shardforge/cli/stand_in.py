"""Starts, restarts and stops a machine's stand-in, from within the machine's first process.

A *stand-in* is a node that takes over the clients and the data of a reserved first process (`cluster/reserving.py`). It
is needed at a time that nobody knows at startup, and a machine with one process has no supervisor that could fork it.
So the first process is always its parent, and runs it as a new interpreter (`stand_in_process.py`). They talk over a
line, as the supervisor and its children do, and the stand-in exits at once if the first process dies.

Invariant: a stand-in whose directory exists is always started, because it may hold replicas. Only the stand-in itself
removes that directory, after it has left the cluster (`node/retirement.py`).
"""

from __future__ import annotations

import asyncio
import logging
import os
import pickle
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from shardforge.cli.distributor import Distributor
from shardforge.cli.line import DRAIN, EXIT_FAILED, EXIT_LEFT, LINGER, LINK, MESSAGE, READY
from shardforge.cli.output import EXIT_SUPERSEDED
from shardforge.cluster.processes import STAND_IN_BYTES_MIN, Restarts, stand_in_memory
from shardforge.config import MIB, Config
from shardforge.errors import DatabaseError
from shardforge.ids import STAND_IN
from shardforge.node.node import DRAIN_SECONDS, Node
from shardforge.scheduler.waiting import Signal, Tasks, shielded
from shardforge.server.siblings import SharedFile, Siblings
from shardforge.sql.pgdata.modules import extension_modules
from shardforge.storage.process_folders import additional_folders

CHECK_SECONDS = 0.5
"""The interval at which the first process checks whether the controller asks for a stand-in."""
REAP_SECONDS = 0.01
EXIT_SECONDS = 6.0
"""The time that a stand-in without clients gets to exit. The supervisor's timeout for the first process includes it."""
_COMMAND = (
    "import sys; from shardforge.sql.pgdata.modules import register; register(*sys.argv[2:]); "
    "from shardforge.cli.stand_in_process import main; main(int(sys.argv[1]))"
)
"""The arguments are the line's descriptor, and the node's extension modules."""

log = logging.getLogger("shardforge.node")


class Assignment(NamedTuple):
    """What a stand-in reads from its line before anything else."""

    config: Config
    """The first process's configuration as of its last reload, without the settings of ALTER SYSTEM."""
    read_config: Callable[[], Config]
    first_port: int
    shared: SharedFile


class StandIn:
    """The first process's handle on its stand-in, whether or not one is running."""

    def __init__(self, config: Config, read_config: Callable[[], Config], port: int, siblings: Siblings) -> None:
        """`port` is the one on which the first process listens. Raises StorageError."""
        self._path = Path(config.cluster.data_directory)
        self.has_folder = STAND_IN in additional_folders(self._path)
        self._assignment = Assignment(config, read_config, port, siblings.file)
        self._siblings = siblings.last()
        self._memory = stand_in_memory(config)
        self._process: subprocess.Popen[bytes] | None = None
        self._line: socket.socket | None = None
        """The line, while the stand-in is serving."""
        self._finished: set[bytes] = set()
        """The shutdown steps that the stand-in has reported as done."""
        self._is_stopping = False
        self._has_declined = False
        self._changed = Signal()
        self._tasks = Tasks()

    def start(self, node: Node) -> None:
        """Run a stand-in whenever one is needed. Call this before the node starts, which may need its shards."""
        self._node = node
        self._distributor: asyncio.Future[Distributor] = asyncio.get_running_loop().create_future()
        _ = self._tasks.spawn(self._supervise(), name="stand-in")

    def attach(self, node: Node) -> Distributor:
        """Create the distributor of clients, once the node has started."""
        self._distributor.set_result(Distributor(node, has_stand_in=self.has_folder))
        return self._distributor.result()

    def reload(self) -> None:
        """Make the stand-in reload its configuration. One that is starting does so once it is ready."""
        if self._process is not None and self._line is not None:
            self._process.send_signal(signal.SIGHUP)

    # ---- running ---------------------------------------------------------------------------------

    async def _supervise(self) -> None:
        loop, restarts = asyncio.get_running_loop(), Restarts()
        while not self._is_stopping:
            if not (self.has_folder or self._is_wanted()):
                await self._node.clock.sleep(CHECK_SECONDS)
                continue
            began = loop.time()
            code = await self._run()
            pause = restarts.pause(loop.time() - began)
            if code == EXIT_SUPERSEDED:
                log.error("the stand-in is superseded, and stays down until process_%d is removed", STAND_IN)
                return
            if code == EXIT_LEFT:
                log.info("the stand-in has left the cluster")
            elif not self._is_stopping:
                why = signal.strsignal(-code) if code < 0 else f"exit code {code}"
                log.error("the stand-in ended (%s). Restarting it in %.1f s", why, pause)
            with suppress(DatabaseError):  # while the disk fails, assume that nothing has changed
                self.has_folder = STAND_IN in additional_folders(self._path)
            await self._node.clock.sleep(pause)

    def _is_wanted(self) -> bool:
        """Whether the controller asks for a new stand-in, and this machine can run one."""
        reservations = self._node.reservations
        if reservations is None or self._node.id not in reservations.hosts or self._has_declined:
            return False
        if self._assignment.shared.descriptor is None:
            obstacle = "this system cannot share memory with it (memfd_create)"
        elif self._memory < STAND_IN_BYTES_MIN:
            obstacle = f"it would get less than {STAND_IN_BYTES_MIN // MIB} MB. Raise cluster.memory"
        else:
            return True
        log.warning("this machine should run a stand-in for its first process, but %s", obstacle)
        self._has_declined = True
        return False

    async def _run(self) -> int:
        """Run the stand-in once. Returns its exit code, or the negated signal number."""
        self._siblings.ended()  # it may have died together with an earlier first process
        try:
            line, process = self._launch()
        except OSError as error:
            log.error("the stand-in could not be started: %s", error.strerror)
            return EXIT_FAILED
        self._process = process
        try:
            with suppress(OSError):  # it has exited
                await self._listen(line)
            while process.poll() is None:
                await self._node.clock.sleep(REAP_SECONDS)
        finally:
            line.close()  # if this task was cancelled, that ends the stand-in
            self._process = None
            self._changed.send()
        if (incarnation := self._siblings.ended()) and self._node.parts is not None:
            _ = self._tasks.spawn(self._node.report_exit(incarnation))
        return process.returncode

    def _launch(self) -> tuple[socket.socket, subprocess.Popen[bytes]]:
        ours, theirs = socket.socketpair()
        shared = self._assignment.shared.descriptor
        with theirs:
            try:
                process = subprocess.Popen(
                    [sys.executable, "-P", "-c", _COMMAND, str(theirs.fileno()), *extension_modules()],
                    stdin=subprocess.DEVNULL,
                    env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
                    pass_fds=[theirs.fileno()] if shared is None else [theirs.fileno(), shared],
                    start_new_session=True,  # Ctrl-C should reach only the parent
                )
            except OSError:
                ours.close()
                raise
        ours.setblocking(False)
        return ours, process

    async def _listen(self, line: socket.socket) -> None:
        """Handle the stand-in's messages until it exits. Raises OSError."""
        loop, budget = asyncio.get_running_loop(), self._node.sessions.budget
        config = self._node.live.under({})
        await loop.sock_sendall(line, pickle.dumps(self._assignment._replace(config=config)))
        if not (message := await loop.sock_recv(line, MESSAGE.size)):
            return
        kind, node = MESSAGE.unpack(message)
        assert kind == READY, "nothing was asked yet"
        log.info("the stand-in serves as node %d", node)
        # Its memory comes out of this process's share only now, so a stand-in that cannot join takes none away.
        self._line, budget.limit = line, budget.limit - self._memory
        if config != self._node.live.under({}):
            self.reload()
        linking = self._tasks.spawn(self._link(line))
        try:
            while message := await loop.sock_recv(line, MESSAGE.size):
                kind, seconds_left = MESSAGE.unpack(message)
                if not seconds_left:
                    self._finished.add(kind)
                    self._changed.send()
        finally:
            linking.cancel()
            self._line, budget.limit = None, budget.limit + self._memory
            if self._distributor.done() and not self._is_stopping:
                self._distributor.result().await_stand_in()

    async def _link(self, line: socket.socket) -> None:
        distributor = await shielded(self._distributor)
        if not self._is_stopping:
            near, far = socket.socketpair()
            distributor.add(near)
            with far, suppress(OSError):  # it has just exited
                socket.send_fds(line, [MESSAGE.pack(LINK, 0)], [far.fileno()])

    # ---- stopping --------------------------------------------------------------------------------

    async def linger(self) -> None:
        """Have the stand-in wait for its clients to disconnect, as `Node.linger` does. It is not restarted any more."""
        cluster = self._node.live.now.cluster
        await self._take_step(LINGER, cluster.unready_sec + cluster.drain_sec + 1)

    async def drain(self) -> None:
        """Have the stand-in disconnect its clients, but keep serving its shards."""
        await self._take_step(DRAIN, DRAIN_SECONDS + 1.5)

    async def stop(self) -> None:
        """Stop the stand-in. Both processes lose their clients first, since a statement may need shards on both."""
        self._is_stopping = True
        if self._line is not None:
            await asyncio.gather(self._node.linger(), self.linger())
            await asyncio.gather(self._node.server.dismiss_clients(DRAIN_SECONDS), self.drain())
        if self._process is not None:
            self._process.terminate()
            await self._await_or_kill(lambda: False, EXIT_SECONDS)
        await self._tasks.stop()

    async def _take_step(self, kind: bytes, seconds: float) -> None:
        self._is_stopping = True
        if self._line is not None and kind not in self._finished:
            with suppress(OSError):  # it has just exited, or is hung
                self._line.send(MESSAGE.pack(kind, 0))
            await self._await_or_kill(lambda: kind in self._finished, seconds)

    async def _await_or_kill(self, is_done: Callable[[], bool], seconds: float) -> None:
        """Wait until the stand-in is done or has exited. Killing it is safe, because every start runs recovery."""
        try:
            async with asyncio.timeout(seconds):
                while self._process is not None and not is_done():
                    await self._changed.wait()
        except TimeoutError:
            if self._process is not None:
                log.error("the stand-in did not stop in time: killing it")
                self._process.kill()
