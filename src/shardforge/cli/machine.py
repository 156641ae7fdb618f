"""`shardforge start --processes N`: the parent of several nodes on one machine.

It opens the sockets that they listen at, forks them, links them to the first one, and starts again what ends. It runs
no SQL and holds no data. Clients that connect while the first process starts again wait in its socket's queue.

A fork has all modules loaded, so a process is there again in a fraction of a second. For that the parent has no event
loop, and no threads but those that write its messages and read its configuration. They reset themselves in a fork.

Every folder of a further process is started, also beyond N: it may hold the only replica of a shard. Such a process
gets no clients, gives its replicas away, and leaves.
"""

from __future__ import annotations

import contextlib
import gc
import logging
import os
import select
import signal
import socket
import time
import traceback
from collections.abc import Callable, Sequence
from math import inf
from pathlib import Path

from shardforge.adapters.log_writer import drain_all
from shardforge.adapters.logs import console
from shardforge.cli.output import EXIT_SUPERSEDED
from shardforge.cli.process import DRAIN, EXIT_LEFT, EXITED, LINGER, LINK, MESSAGE, READY, run_process
from shardforge.cli.serve import CONFIGURATION, Launch
from shardforge.cluster.processes import Restarts, addresses_of_first, divided, settings_of
from shardforge.config import Config, split_address
from shardforge.config.live import reloaded
from shardforge.errors import DatabaseError, NetworkError
from shardforge.ids import NodeId
from shardforge.node.node import DRAIN_SECONDS
from shardforge.server.listener import listening_at
from shardforge.server.siblings import Siblings
from shardforge.storage.damage import DamageError
from shardforge.storage.layout import DataDirectory
from shardforge.storage.process_folders import further_folders
from shardforge.storage.side_files import read_side_file_now

PORTS_MAX = 100
"""This many ports are tried for a further process."""
PORT_MAX = 65535
EXIT_FAILED = 1
EXIT_SIGNALLED = 128
"""A shell adds the number of a signal to this. The number alone could be taken for `EXIT_LEFT`."""
STOP_SECONDS = DRAIN_SECONDS + 2
"""A process that takes longer for one step of stopping is killed, which loses nothing: a start is a recovery."""
SIGNALS = (signal.SIGINT, signal.SIGTERM)

log = logging.getLogger("shardforge.machine")


def serve_together(
    config: Config, source: Callable[[], Config], sockets: Sequence[socket.socket], listening_since: float | None
) -> int:
    """Run a machine's processes until a signal or its leave (`EXIT_LEFT`); the exit code. Raises DatabaseError."""
    log.addHandler(console())
    log.propagate = False
    log.setLevel(config.monitoring.log_level.upper())
    machine = Machine(config, Launch(source, listening_since), sockets)
    gc.collect()
    gc.freeze()  # what no collection touches stays shared with the forks
    return machine.run()


class Process:
    """One of the machine's processes, from one start to the next."""

    def __init__(self, number: int, config: Config, sockets: Sequence[socket.socket], siblings: Siblings) -> None:
        self.number = number
        self.config = config
        self.sockets = sockets
        self.siblings = siblings
        self.surplus = number > config.cluster.processes_used
        """Whether it runs only to give its replicas away."""
        self.line: socket.socket | None = None
        """While it runs."""
        self.node = NodeId(0)
        """Its node, while it serves."""
        self.lingers_until = 0.0
        self.has_answered = False
        """Whether it has said how long it lingers, or was not asked because it did not serve yet."""
        self.starts_at = inf
        """When to start it."""
        self._restarts = Restarts()
        self._began = 0.0
        self._id = 0

    def start(self, launch: Launch, seeds: Sequence[str], machine: NodeId | None, others: Sequence[Process]) -> None:
        """Fork it. `machine`: see `run_process`. Raises OSError."""
        self.starts_at, self._began = inf, time.monotonic()
        ours, theirs = socket.socketpair()
        signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)  # until the fork has its own handlers
        try:
            self._id = os.fork()
            if not self._id:
                for number in SIGNALS:
                    signal.signal(number, signal.SIG_DFL)
                signal.signal(signal.SIGHUP, signal.SIG_IGN)
        except OSError:
            ours.close()
            theirs.close()
            raise
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
        if self._id:
            theirs.close()
            ours.setblocking(False)
            self.line = ours
            return
        code = EXIT_FAILED
        try:  # nothing of the parent's goes on in here
            signal.set_wakeup_fd(-1)
            os.setsid()  # an interrupt from the keyboard is for the parent
            for sock in (ours, *(other.line for other in others), *(s for other in others for s in other.sockets)):
                if sock is not None and sock not in self.sockets:
                    sock.close()  # or it would not be noticed that the parent has ended
            with contextlib.suppress(OSError):  # where there is no such file, its name stays
                Path("/proc/self/comm").write_text(f"shardforge {self.number}", encoding="ascii")
            code = run_process(self.config, launch, seeds, self.sockets, machine, self.siblings, theirs)
        except BaseException:  # noqa: BLE001  # the parent's frames are below
            traceback.print_exc()
        finally:
            drain_all()
            os._exit(code)

    def ended(self) -> int:
        """It has ended, or could not begin: its exit code, or minus a signal's number."""
        assert self.line is not None, "it ran"
        self.line.close()
        self.line, self.node = None, NodeId(0)
        return os.waitstatus_to_exitcode(os.waitpid(self._id, 0)[1])

    def put_off(self) -> float:
        """Start it again after a while; how many seconds."""
        now = time.monotonic()
        pause = self._restarts.pause(now - self._began)
        self.starts_at = now + pause
        return pause

    def link(self, other: Process) -> None:
        """Link it to another process. Both serve."""
        near, far = socket.socketpair()
        with near, far:
            self.tell(LINK, descriptors=[near.fileno()])
            other.tell(LINK, descriptors=[far.fileno()])

    def tell(self, kind: bytes, number: int = 0, descriptors: Sequence[int] = ()) -> None:
        """Send it a message, if it serves."""
        if self.line is not None and self.node:
            with contextlib.suppress(OSError):  # it has just ended, or hangs
                socket.send_fds(self.line, [MESSAGE.pack(kind, number)], descriptors)

    def send_signal(self, number: int) -> None:
        """Send it a signal, if it runs."""
        if self.line is not None:
            os.kill(self._id, number)

    def kill(self) -> None:
        """End it, because it has not taken a step of stopping in time."""
        log.error("process %d does not stop, and is killed", self.number)
        self.send_signal(signal.SIGKILL)


class Machine:
    """All of them."""

    def __init__(self, config: Config, launch: Launch, sockets: Sequence[socket.socket]) -> None:
        """The first process listens at `sockets`. Raises NetworkError, StorageError."""
        count = config.cluster.processes_used
        config = divided(config, count)
        path = Path(config.cluster.data_directory)
        folders = further_folders(path)
        numbers = sorted({*range(2, count + 1), *folders})
        shared = Siblings.for_each_of(len(numbers) + 1)
        host, _ = split_address(config.cluster.bind_address)
        port = first_port = sockets[0].getsockname()[1]
        self._launch = launch
        self._reloads = False
        self._own_addresses = addresses_of_first(config, port)
        self._first = Process(1, config, sockets, shared[0])
        self._others: list[Process] = []
        for number, siblings in zip(numbers, shared[1:], strict=True):
            sockets = _next_listening(host, port + 1, number)
            port = sockets[0].getsockname()[1]
            self._others.append(Process(number, settings_of(config, number, port, first_port), sockets, siblings))
        self._all = [self._first, *self._others]
        self._node = _node_in(path)
        """The first process's; 0: it is not known yet."""
        self._later = [other for other in self._others if not (self._node and other.number in folders)]
        """The processes that wait until they can join by the first one. The others have shards that it may need."""
        self._has_served = False
        self._stopping = False
        self._exit_code = 0

    def run(self) -> int:
        """Keep them running until a signal; the exit code."""
        woken, waking = socket.socketpair()  # by signals
        with woken, waking:
            woken.setblocking(False)
            waking.setblocking(False)
            signal.set_wakeup_fd(waking.fileno())
            for number in SIGNALS:
                signal.signal(number, self._stop)
            signal.signal(signal.SIGHUP, self._hang_up)
            for process in self._all:
                process.starts_at = inf if process in self._later else 0.0
            while not self._stopping:
                self._start_due()
                if self._listen(min(process.starts_at for process in self._all), woken):
                    woken.recv(1024)
                if self._reloads:
                    self._reload()
            self._stop_all()
            signal.set_wakeup_fd(-1)
        return self._exit_code

    def _stop(self, _number: int, _frame: object) -> None:
        self._stopping = True

    def _hang_up(self, _number: int, _frame: object) -> None:
        self._reloads = True

    def _reload(self) -> None:
        """Each process reads its configuration again, and one that is started again later begins with the new one."""
        self._reloads = False
        with contextlib.suppress(DatabaseError):  # the processes say what is wrong
            read = read_side_file_now(CONFIGURATION, self._launch.read_config)
            for process in self._all:
                process.config = reloaded(process.config, read)
        for process in self._all:
            process.send_signal(signal.SIGHUP)

    def _stop_all(self) -> None:
        """Let all clients go before any process stops, because a statement may need the shards of all of them.

        The first process stops last: it may be the controller, which the others tell that they go.
        """
        for process in self._all:
            process.lingers_until, process.has_answered = time.monotonic() + STOP_SECONDS, not process.node
            process.tell(LINGER)
        while (until := max(process.lingers_until if process.node else 0 for process in self._all)) > time.monotonic():
            self._listen(until)
        for process in self._all:
            if process.node and not process.has_answered:
                process.kill()
            else:
                process.tell(DRAIN)
        self._wait_for(self._all, lambda process: not process.node)
        for group in (self._others, [self._first]):
            for process in group:
                process.send_signal(signal.SIGTERM)
            self._wait_for(group, lambda process: process.line is None)

    def _wait_for(self, processes: Sequence[Process], done: Callable[[Process], bool]) -> None:
        deadline = time.monotonic() + STOP_SECONDS
        while late := [process for process in processes if not done(process)]:
            if time.monotonic() >= deadline:
                deadline = inf
                for process in late:
                    process.kill()
            self._listen(deadline)

    def _listen(self, until: float, *more: socket.socket) -> bool:
        """Hear what the processes say next; whether one of the `more` sockets can be read."""
        lines = {process.line: process for process in self._all if process.line is not None}
        pause = None if until == inf else max(until - time.monotonic(), 0)
        readable = select.select([*more, *lines], [], [], pause)[0]
        for sock in readable:
            if sock in lines:
                self._hear(lines[sock])
        return any(sock in more for sock in readable)

    def _start_due(self) -> None:
        for process in self._all:
            if process.starts_at <= time.monotonic():
                seeds, machine = ((), None) if process is self._first else (self._own_addresses, self._node)
                try:
                    process.start(self._launch, seeds, machine, [other for other in self._all if other is not process])
                except OSError as error:
                    pause = process.put_off()
                    log.error("process %d cannot be started for %.1f s: %s", process.number, pause, error.strerror)

    def _hear(self, process: Process) -> None:
        """A process says that it serves or that its clients have gone, or it has ended."""
        assert process.line is not None, "heard on it"
        try:
            said = process.line.recv(MESSAGE.size)
        except OSError:
            said = b""
        if not said:
            self._has_ended(process, process.ended())
            return
        kind, number = MESSAGE.unpack(said)
        if kind == LINGER:
            process.lingers_until, process.has_answered = time.monotonic() + number, True
            return
        process.node = NodeId(number if kind == READY else 0)
        if self._stopping:
            process.tell(DRAIN)  # it was still starting when the others were told
        else:
            self._introduce(process)

    def _introduce(self, process: Process) -> None:
        """A process serves: the first one may hand clients to it, or to all others."""
        if process.surplus:
            log.info("process %d gives its replicas away: the machine has fewer processes now", process.number)
        elif process is not self._first:
            log.info("process %d serves as node %d", process.number, process.node)
        elif not self._has_served:
            self._node, self._has_served = process.node, True
            for other in self._later:
                other.starts_at = 0.0
        for other in self._others if process is self._first else [process]:
            if self._first.node and other.node and not other.surplus:
                self._first.link(other)

    def _has_ended(self, process: Process, code: int) -> None:
        incarnation = process.siblings.ended()
        reporter = next((other for other in self._all if other.node), None)
        if incarnation and reporter is not None:
            reporter.tell(EXITED, incarnation)
        if self._stopping:
            return
        if process is self._first and (code in (EXIT_LEFT, EXIT_SUPERSEDED) or not self._has_served):
            self._exit_code = code if code >= 0 else EXIT_SIGNALLED - code  # it has said why
            self._stopping = True
        elif code == EXIT_LEFT:
            for sock in process.sockets:
                sock.close()
            again = "" if process.surplus else ". The next start of the machine has it again"
            log.info("process %d has left the cluster%s", process.number, again)
        elif code == EXIT_SUPERSEDED:
            for sock in process.sockets:
                sock.close()
            log.error("process %d is superseded, and stays down until its folder is removed", process.number)
        else:
            why = signal.Signals(-code).name if code < 0 else f"exit code {code}"
            log.error("process %d ended (%s). It starts again in %.1f s", process.number, why, process.put_off())


def _node_in(path: Path) -> NodeId:
    """The node of a data directory; 0: it is new, or has to repair its identity first. Raises StorageError."""
    try:
        known = DataDirectory.known(path)
    except DamageError:
        known = None
    return NodeId(0 if known is None else known.node_id)


def _next_listening(host: str, port: int, number: int) -> list[socket.socket]:
    """Listen at the first port from this one on that is free. Raises NetworkError."""
    last = min(port + PORTS_MAX, PORT_MAX)
    for one in range(port, last):
        try:
            return listening_at(host, one)
        except NetworkError as error:
            log.warning("%s. Process %d tries the next port", error.message, number)
    return listening_at(host, last)
