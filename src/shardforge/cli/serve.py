"""Runs one node in this process, until a signal arrives or the node leaves its cluster."""

from __future__ import annotations

import asyncio
import logging
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from functools import partial
from importlib import resources
from time import perf_counter, time_ns
from typing import NamedTuple

import typer
import uvloop

from shardforge import limits
from shardforge.adapters.alarm import Alarm
from shardforge.adapters.clock import SystemClock
from shardforge.adapters.collector import collection_times, frozen_garbage_job, keep_collections_short
from shardforge.adapters.files import raise_open_file_limit
from shardforge.adapters.logs import start_early_logging
from shardforge.adapters.long_turns import LongTurns
from shardforge.adapters.recursion import allow_deep_statements
from shardforge.cli.stand_in import StandIn
from shardforge.config import Config, join_address
from shardforge.config.values import is_wildcard
from shardforge.node import Environment, Node
from shardforge.node.memory import is_busy
from shardforge.scheduler import metering, yielding
from shardforge.scheduler.heap import resident_bytes, trimming_job
from shardforge.scheduler.slices import SLICE_SECONDS, Scheduler
from shardforge.scheduler.waiting import Tasks
from shardforge.scheduler.yielding import yield_now
from shardforge.server.server import Server
from shardforge.server.siblings import Siblings
from shardforge.sql.functions.registry import load_in_steps
from shardforge.storage.side_files import read_side_file
from shardforge.telemetry.counters import COMPILED

CONFIGURATION = "the configuration"

log = logging.getLogger("shardforge.node")


class Launch(NamedTuple):
    """The startup arguments shared by all processes of a machine."""

    read_config: Callable[[], Config]
    listening_since: float | None

    def environment(
        self, sockets: Sequence[socket.socket], siblings: Siblings | None = None, *, hands_on: bool = False
    ) -> Environment:
        """Return the environment of a node whose `sockets` are already listening.

        `hands_on` is set if the node passes client connections on to its sibling processes.
        """
        return Environment(
            clock=SystemClock(time_ns),
            read_config=partial(read_side_file, CONFIGURATION, self.read_config),
            siblings=siblings,
            listen=partial(Server.listen, sockets=sockets, holds_clients=hands_on),
            listening_since=self.listening_since,
        )


def serve_alone(config: Config, launch: Launch, sockets: Sequence[socket.socket]) -> bool:
    """Run a machine that has a single process, and so no supervisor. See `serve`."""
    if config.storage.engine == "memory":
        return serve(config, partial(Node, environment=launch.environment(sockets)), lambda _node: None, None)
    # Without pages, because publishing timestamps and replicas would slow down every node that never has a stand-in.
    siblings, _ = Siblings.for_each_of(2, with_pages=False)
    stand_in = StandIn(config, launch.read_config, sockets[0].getsockname()[1], siblings)
    environment = launch.environment(sockets, siblings, hands_on=stand_in.has_folder)
    return serve(config, partial(Node, environment=environment), stand_in.attach, stand_in)


def serve(
    config: Config, make: Callable[[Config], Node], ready: Callable[[Node], object], stand_in: StandIn | None
) -> bool:
    """Create a node and run it until SIGINT, SIGTERM or its removal. Returns whether it left the cluster.

    `ready` is called once, when the node has started. A `stand_in` starts and stops with the node.
    Raises DatabaseError.
    """
    start_early_logging()
    if limits.CHOICE:
        log.warning("this node is slow, and suitable only for tests: %s", limits.report())
    allow_deep_statements()
    files = raise_open_file_limit()
    if config.sql.max_connections > files // 2:
        log.warning(
            "sql.max_connections = %d is high for a limit of %d open files (ulimit -n)",
            config.sql.max_connections,
            files,
        )
    scheduler = Scheduler(perf_counter, collects=True)
    yielding.use(scheduler, everywhere=True)
    # A thread requests the GIL only after waiting for a full switch interval, and the end of each time slice restarts
    # that wait. The interval must therefore be shorter than a slice.
    sys.setswitchinterval(SLICE_SECONDS / 2)
    with Alarm(scheduler), asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(_serve(lambda: make(config), ready, stand_in))


def say_why_slow() -> None:
    """If this is the plain (uncompiled) build, log why, because pip hides the output of a successful installation."""
    note, slow = resources.files("shardforge") / "why_plain.txt", "this is the plain build, which is about half as fast"
    if note.is_file():
        log.warning("%s, because it could not be compiled: %s", slow, note.read_text(encoding="utf-8"))
    elif not COMPILED:
        log.info("%s, because it was installed as source", slow)


async def _serve(make: Callable[[], Node], ready: Callable[[Node], object], stand_in: StandIn | None) -> bool:
    keep_collections_short()
    node, stopping, tasks = make(), asyncio.Event(), Tasks()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, stopping.set)
    loop.add_signal_handler(signal.SIGHUP, lambda: tasks.spawn(_reload(node, stand_in), name="reload"))
    if stand_in is not None:
        stand_in.start(node)
    stopped = tasks.spawn(stopping.wait(), name="signals")
    starting = asyncio.create_task(node.start(), name="start")  # noqa: TID251
    await asyncio.wait({starting, stopped}, return_when=asyncio.FIRST_COMPLETED)
    if not starting.done() and node.parts is None:  # it is waiting for its cluster, possibly forever
        starting.cancel()
        await asyncio.wait({starting})
        return False
    await starting
    say_why_slow()
    ready(node)
    dismissed = asyncio.create_task(node.dismissed(), name="dismissed")  # noqa: TID251
    budget = node.lifecycle.budget
    metering.use(metering.Meter(budget, resident_bytes))
    _ = node.jobs.start(trimming_job(budget.limit, partial(is_busy, budget)), tasks)
    _ = node.jobs.start(frozen_garbage_job([node], partial(is_busy, budget), partial(_plans, node)), tasks)
    if node.machine is None:
        host, port = node.address
        shown = "127.0.0.1" if is_wildcard(host) else host
        scheme = "https" if node.config.security.tls_required else "http"
        console = f"\nThe console is at {scheme}://{join_address(shown, node.http_port)}/\n" if node.http_port else ""
        connect = f"psql -h {shown} -p {port} -U shardforge shardforge"
        typer.echo(f"ShardForge is ready. Connect with:\n\n    {connect}\n{console}")
    with LongTurns(collection_times, node.sessions.running_statement):
        for _ in load_in_steps():
            await yield_now()
        await asyncio.wait({stopped, dismissed}, return_when=asyncio.FIRST_COMPLETED)
    has_left = not stopped.done()
    dismissed.cancel()
    tasks.cancel()
    if stand_in is not None:
        await stand_in.stop()
    await node.stop()
    if not has_left or dismissed.result() is not None:
        return False
    if node.machine is None:
        typer.echo(f"Node {node.id} has left the cluster. Its data directory is no longer needed.")
    return True


async def _reload(node: Node, stand_in: StandIn | None) -> None:
    await node.reload()
    if stand_in is not None:  # afterwards, so that one which becomes ready meanwhile is not missed
        stand_in.reload()


def _plans(node: Node) -> int:
    return sum(instance.plans.count() for instance in node.sessions.instances)
