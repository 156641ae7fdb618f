"""Provides a node's observability: the HTTP port, the metric samples of the last hour, and tracing."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from shardforge.config.sections import AUTO_PORT
from shardforge.errors import NetworkError
from shardforge.node.metrics import thread_safe_reader
from shardforge.node.safety import UNKNOWN
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Tasks
from shardforge.server.grpc.gateway import Gateway
from shardforge.server.siblings import Siblings
from shardforge.sql.session.cluster.statements import begin_minute
from shardforge.telemetry.counters import SAMPLE_SECONDS
from shardforge.telemetry.spans import Tracing

if TYPE_CHECKING:
    from shardforge.node.node import Node
    from shardforge.server.web.site import Site

_MINUTE_NS: Final = 60 * 10**9
_COLLECT_AFTER_SECONDS: Final = 0.5
"""The delay between sampling this process and collecting all samples, so that the others have sampled too."""
AUTO_OFFSET: Final = 3000
PORT_MAX: Final = 65535


class Monitoring:
    """A node's monitoring.

    The HTTP port opens before the node joins, so that a health probe can distinguish a waiting node from a dead one.
    """

    def __init__(self, node: Node, siblings: Siblings | None) -> None:
        self.site: Site | None = None
        self._node = node
        self._siblings = siblings
        self._tasks = Tasks()
        self._stop_tracing: Callable[[], None] = lambda: None

    async def listen(self, gateway: Gateway, tls: ssl.SSLContext | None) -> None:
        """Open the HTTP port, if one is configured. Raises NetworkError."""
        node, siblings = self._node, self._siblings
        (host, sql_port), port = node.address, node.config.monitoring.metrics_port
        if not port:
            return
        from shardforge.adapters.metrics import Exposition  # costs 40 MB, so import lazily
        from shardforge.server.web.site import Site
        from shardforge.server.web.views import Members

        def members() -> Members:
            return Members(node.id, [other for other, _ in node.peering.book.nodes if other != node.id])

        others = siblings.metrics_ports if siblings and not node.machine else None
        metrics = thread_safe_reader(asyncio.get_running_loop(), node.metrics)
        exposition = Exposition(node.telemetry, metrics, lambda: node.id, host, others, self._has_siblings)
        self.site = site = Site(gateway, exposition.render, self._why_not_caught_up, members)
        site.use_tls(tls)
        try:
            await site.listen(host, min(sql_port + AUTO_OFFSET, PORT_MAX) if port == AUTO_PORT else port)
        except NetworkError:
            if port != AUTO_PORT:
                raise
            await site.listen(host, 0)

    def _has_siblings(self) -> bool:
        has_stand_in = self._siblings is not None and bool(self._siblings.metrics_ports())
        return has_stand_in or self._node.config.cluster.processes_used > 1

    def _why_not_caught_up(self) -> str:
        parts, store = self._node.parts, self._node.store
        return (
            UNKNOWN if parts is None or store is None else parts.safety.why_not_caught_up(store.membership.incarnation)
        )

    def start(self) -> None:
        """Start sampling and tracing. The node must have its id."""
        node, monitoring = self._node, self._node.config.monitoring
        if self.site is not None and self._siblings is not None and node.machine:
            self._siblings.note_metrics_port(node.id, self.site.port)
        _ = node.jobs.start(Job("metric samples", Lifetime.PROCESS, self._sample, 0), self._tasks)
        if monitoring.enable_tracing:
            from shardforge.adapters.tracing import start_tracing  # costs 30 MB, so import lazily

            name = node.config.cluster.node_name or str(node.id)
            record, self._stop_tracing = start_tracing(name, monitoring.otlp_endpoint)
            node.sessions.log.tracing = Tracing(record, monitoring.trace_sample_ratio, node.environment.random)

    async def _sample(self) -> None:
        """Take one sample. All processes read their counters at the same wall-clock times."""
        now = self._node.clock.wall_us() / 1e6
        sample_number = int(now // SAMPLE_SECONDS) + 1
        await self._node.clock.sleep(sample_number * SAMPLE_SECONDS - now + 0.01)
        self._node.telemetry.sample(sample_number)
        await begin_minute(self._node.telemetry.statements, self._node.clock.monotonic_ns() // _MINUTE_NS)
        # Only the machine's first process collects, to limit the cost.
        if self.site is not None and not self._node.machine:
            await self._node.clock.sleep(_COLLECT_AFTER_SECONDS)
            if (instance := self._node.instance) is not None:
                await self.site.views.collect_readings(instance)

    async def stop(self) -> None:
        """Close everything."""
        await self._tasks.stop()
        if self.site is not None:
            await self.site.close()
        self._stop_tracing()
        self.site, self._stop_tracing = None, lambda: None
