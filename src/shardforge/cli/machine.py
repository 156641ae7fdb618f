"""The supervisor of `shardforge start --processes N`, which runs several nodes on one machine.

The supervisor opens the listening sockets, forks the node processes, and restarts any that exit. It runs no SQL and
stores no data. The first process accepts the clients and hands them to the others, over socket pairs (*links*) that the
supervisor creates. Clients that connect while the first process restarts wait in the socket's accept queue.

Each process has a control socket to the supervisor, its *line* (see `line` for the messages). Shutdown has three
steps: LINGER makes the processes report that they are unready, DRAIN makes them disconnect their clients, and SIGTERM
stops them.

A forked child already has all modules loaded, so a restart takes a fraction of a second. To make forking safe, the
supervisor has no event loop. Its only threads write its messages and read its configuration, and they reset themselves
in the child.

A process is started for every existing process directory, even beyond N, because the directory may hold the only
replica of a shard. Such a *surplus* process gets no clients, moves its replicas away, and leaves the cluster. The
exception is a stand-in, whose parent is the first process (`stand_in.py`).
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
from collections.abc import Callable, Collection, Sequence
from math import inf
from pathlib import Path

from shardforge.adapters.log_writer import drain_all
from shardforge.adapters.logs import console
from shardforge.cli.line import DRAIN, EXIT_FAILED, EXIT_LEFT, EXITED, LINGER, LINK, MESSAGE, READY
from shardforge.cli.output import EXIT_SUPERSEDED
from shardforge.cli.process import run_process
from shardforge.cli.serve import CONFIGURATION, Launch
from shardforge.cluster.processes import Restarts, addresses_of_first, divided, settings_of
from shardforge.config import Config, split_address
from shardforge.config.live import reloaded
from shardforge.errors import DatabaseError, NetworkError
from shardforge.ids import STAND_IN, NodeId
from shardforge.node.node import DRAIN_SECONDS
from shardforge.server.listener import listening_at
from shardforge.server.siblings import Siblings
from shardforge.storage.damage import DamageError
from shardforge.storage.layout import DataDirectory
from shardforge.storage.process_folders import additional_folders
from shardforge.storage.side_files import read_side_file_now

PORTS_MAX = 100
"""The number of ports to try for each additional process."""
PORT_MAX = 65535
EXIT_SIGNALLED = 128
"""Added to the signal number, as a shell does. The number alone could be mistaken for `EXIT_LEFT`."""
STOP_SECONDS = DRAIN_SECONDS + 2
"""Timeout for each shutdown step. A slower process is killed, which is safe because every start runs recovery."""
SIGNALS = (signal.SIGINT, signal.SIGTERM)

log = logging.getLogger("shardforge.machine")


def supervise_processes(
    config: Config, source: Callable[[], Config], sockets: Sequence[socket.socket], listening_since: float | None
) -> int:
    """Run a machine's processes until a signal arrives or the machine leaves the cluster (`EXIT_LEFT`).

    Returns the exit code. Raises DatabaseError.
    """
    log.addHandler(console())
    log.propagate = False
    log.setLevel(config.monitoring.log_level.upper())
    machine = Machine(config, Launch(source, listening_since), sockets)
    gc.collect()
    gc.freeze()  # pages that the collector never touches stay shared with the children
    return machine.run()


class Process:
    """One of the machine's processes. The object persists across restarts."""

    def __init__(self, number: int, config: Config, sockets: Sequence[socket.socket], siblings: Siblings) -> None:
        self.number = number
        self.config = config
        self.sockets = sockets
        self.siblings = siblings
        self.surplus = number > config.cluster.processes_used
        """Whether it runs only to move its replicas away."""
        self.line: socket.socket | None = None
        """The control socket to the process, while it runs."""
        self.node = NodeId(0)
        """Its node id while it is serving, otherwise 0."""
        self.lingers_until = 0.0
        self.has_answered = False
        """Whether it has replied to LINGER, or was not sent LINGER because it was not yet serving."""
        self.starts_at = inf
        """When to start it."""
        self._restarts = Restarts()
        self._began = 0.0
        self._id = 0

    def start(self, launch: Launch, seeds: Sequence[str], machine: NodeId | None, others: Sequence[Process]) -> None:
        """Fork the process. See `run_process` for `machine`. Raises OSError."""
        self.starts_at, self._began = inf, time.monotonic()
        ours, theirs = socket.socketpair()
        signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)  # until the child has its own handlers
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
        try:  # the child must never return into the parent's code
            signal.set_wakeup_fd(-1)
            os.setsid()  # Ctrl-C should reach only the parent
            for sock in (ours, *(other.line for other in others), *(s for other in others for s in other.sockets)):
                if sock is not None and sock not in self.sockets:
                    sock.close()  # otherwise children would not detect the parent's exit
            name_process(self.number)
            code = run_process(self.config, launch, seeds, self.sockets, machine, self.siblings, theirs)
        except BaseException:  # noqa: BLE001  # must not unwind into the parent's frames
            traceback.print_exc()
        finally:
            drain_all()
            os._exit(code)

    def ended(self) -> int:
        """Reap a process that exited or failed to start. Returns its exit code, or the negated signal number."""
        assert self.line is not None, "it ran"
        self.line.close()
        self.line, self.node = None, NodeId(0)
        return os.waitstatus_to_exitcode(os.waitpid(self._id, 0)[1])

    def schedule_restart(self) -> float:
        """Schedule a restart after a backoff, and return the delay in seconds."""
        now = time.monotonic()
        pause = self._restarts.pause(now - self._began)
        self.starts_at = now + pause
        return pause

    def link(self, other: Process) -> None:
        """Connect this process to another with a socket pair. Both must be serving."""
        near, far = socket.socketpair()
        with near, far:
            self.tell(LINK, descriptors=[near.fileno()])
            other.tell(LINK, descriptors=[far.fileno()])

    def tell(self, kind: bytes, number: int = 0, descriptors: Sequence[int] = ()) -> None:
        """Send the process a message, if it is serving."""
        if self.line is not None and self.node:
            with contextlib.suppress(OSError):  # it has just exited, or is hung
                socket.send_fds(self.line, [MESSAGE.pack(kind, number)], descriptors)

    def send_signal(self, number: int) -> None:
        """Send the process a signal, if it is running."""
        if self.line is not None:
            os.kill(self._id, number)

    def kill(self) -> None:
        """Kill the process because a shutdown step has timed out."""
        log.error("process %d did not stop in time: killing it", self.number)
        self.send_signal(signal.SIGKILL)


class Machine:
    """Supervises all processes of a machine."""

    def __init__(self, config: Config, launch: Launch, sockets: Sequence[socket.socket]) -> None:
        """The first process listens on `sockets`. Raises NetworkError, StorageError."""
        count = config.cluster.processes_used
        config = divided(config, count)
        path = Path(config.cluster.data_directory)
        folders = additional_folders(path)
        numbers = sorted({*range(2, count + 1), *folders} - {STAND_IN})
        *shared, _stand_in = Siblings.for_each_of(len(numbers) + 2)
        host, _ = split_address(config.cluster.bind_address)
        port = first_port = sockets[0].getsockname()[1]
        self._launch = launch
        self._reload_requested = False
        self._own_addresses = addresses_of_first(config, port)
        self._first = Process(1, config, sockets, shared[0])
        self._others: list[Process] = []
        for number, siblings in zip(numbers, shared[1:], strict=True):
            sockets = next_listening(host, port + 1, number)
            port = sockets[0].getsockname()[1]
            self._others.append(Process(number, settings_of(config, number, port, first_port), sockets, siblings))
        self._all = [self._first, *self._others]
        self._node = node_in(path)
        """The node id of the first process, or 0 if it is not yet known."""
        self._deferred = [other for other in self._others if not (self._node and other.number in folders)]
        """New processes, which start only once the first process is serving, because they join the cluster through it.

        Existing processes start at once, because they hold shards that the first process may need.
        """
        self._has_served = False
        self._stopping = False
        self._exit_code = 0

    def run(self) -> int:
        """Keep the processes running until a signal arrives, and return the exit code."""
        wake_reader, wake_writer = socket.socketpair()  # signals wake the loop through this pair
        with wake_reader, wake_writer:
            wake_reader.setblocking(False)
            wake_writer.setblocking(False)
            signal.set_wakeup_fd(wake_writer.fileno())
            for number in SIGNALS:
                signal.signal(number, self._stop)
            signal.signal(signal.SIGHUP, self._on_sighup)
            for process in self._all:
                process.starts_at = inf if process in self._deferred else 0.0
            while not self._stopping:
                self._start_due()
                if self._poll(min(process.starts_at for process in self._all), wake_reader):
                    wake_reader.recv(1024)
                if self._reload_requested:
                    self._reload()
            self._stop_all()
            signal.set_wakeup_fd(-1)
        return self._exit_code

    def _stop(self, _number: int, _frame: object) -> None:
        self._stopping = True

    def _on_sighup(self, _number: int, _frame: object) -> None:
        self._reload_requested = True

    def _reload(self) -> None:
        """Make each process reload its configuration, and use the new configuration for later restarts."""
        self._reload_requested = False
        with contextlib.suppress(DatabaseError):  # the processes report the error themselves
            read = read_side_file_now(CONFIGURATION, self._launch.read_config)
            for process in self._all:
                process.config = reloaded(process.config, read)
        for process in self._all:
            process.send_signal(signal.SIGHUP)

    def _stop_all(self) -> None:
        """Drain the clients of all processes before stopping any, since a statement may need shards on all of them.

        The first process stops last, because it may be the controller, which the others notify when they stop.
        """
        for process in self._all:
            process.lingers_until, process.has_answered = time.monotonic() + STOP_SECONDS, not process.node
            process.tell(LINGER)
        while (until := max(process.lingers_until if process.node else 0 for process in self._all)) > time.monotonic():
            self._poll(until)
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
            self._poll(deadline)

    def _poll(self, until: float, *more: socket.socket) -> bool:
        """Wait for messages from the processes and handle them.

        Returns whether one of the `more` sockets is readable.
        """
        by_socket = {process.line: process for process in self._all if process.line is not None}
        timeout = None if until == inf else max(until - time.monotonic(), 0)
        readable = select.select([*more, *by_socket], [], [], timeout)[0]
        for sock in readable:
            if sock in by_socket:
                self._handle_event(by_socket[sock])
        return any(sock in more for sock in readable)

    def _start_due(self) -> None:
        for process in self._all:
            if process.starts_at <= time.monotonic():
                seeds, machine = ((), None) if process is self._first else (self._own_addresses, self._node)
                try:
                    process.start(self._launch, seeds, machine, [other for other in self._all if other is not process])
                except OSError as error:
                    pause = process.schedule_restart()
                    log.error(
                        "process %d could not be started, retrying in %.1f s: %s", process.number, pause, error.strerror
                    )

    def _handle_event(self, process: Process) -> None:
        """Handle one event from a process: it is ready, lingering or drained, or it has exited."""
        assert process.line is not None, "heard on it"
        try:
            message = process.line.recv(MESSAGE.size)
        except OSError:
            message = b""
        if not message:
            self._has_ended(process, process.ended())
            return
        kind, number = MESSAGE.unpack(message)
        if kind == LINGER:
            process.lingers_until, process.has_answered = time.monotonic() + number, True
            return
        process.node = NodeId(number if kind == READY else 0)
        if self._stopping:
            process.tell(DRAIN)  # it was still starting when the others were sent DRAIN
        else:
            self._link_ready_process(process)

    def _link_ready_process(self, process: Process) -> None:
        """Link a newly ready process to the first process, which hands it clients.

        If the first process itself has become ready, link it to all the others.
        """
        if process.surplus:
            log.info("process %d is moving its replicas away: the machine now has fewer processes", process.number)
        elif process is not self._first:
            log.info("process %d serves as node %d", process.number, process.node)
        elif not self._has_served:
            self._node, self._has_served = process.node, True
            for other in self._deferred:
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
            self._exit_code = code if code >= 0 else EXIT_SIGNALLED - code  # the process has printed the reason
            self._stopping = True
        elif code == EXIT_LEFT:
            for sock in process.sockets:
                sock.close()
            suffix = "" if process.surplus else ". It will be recreated at the machine's next start"
            log.info("process %d has left the cluster%s", process.number, suffix)
        elif code == EXIT_SUPERSEDED:
            for sock in process.sockets:
                sock.close()
            log.error("process %d is superseded, and stays down until its folder is removed", process.number)
        else:
            why = signal.Signals(-code).name if code < 0 else f"exit code {code}"
            log.error("process %d ended (%s). Restarting it in %.1f s", process.number, why, process.schedule_restart())


def name_process(number: int) -> None:
    """Show this process's number in `ps` and `top`."""
    with contextlib.suppress(OSError):  # on failure, the process just keeps its name
        Path("/proc/self/comm").write_text(f"shardforge {number}", encoding="ascii")


def node_in(path: Path) -> NodeId:
    """Return a data directory's node id, or 0 if it is new or its identity needs repair. Raises StorageError."""
    try:
        known = DataDirectory.known(path)
    except DamageError:
        known = None
    return NodeId(0 if known is None else known.node_id)


def next_listening(host: str, port: int, number: int, avoided: Collection[int] = ()) -> list[socket.socket]:
    """Listen on the first free port at or above `port` that is not `avoided`. Raises NetworkError."""
    last = min(port + PORTS_MAX + len(avoided), PORT_MAX)
    for one in [one for one in range(port, last) if one not in avoided]:
        try:
            return listening_at(host, one)
        except NetworkError as error:
            log.warning("%s. Process %d tries the next port", error.message, number)
    return listening_at(host, last)
