"""Implements grpc.health.v1 for load balancers.

A node is SERVING while it can run statements, and NOT_SERVING while it is stopping or is cut off from the majority.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable

from grpc_health.v1 import health_pb2

TICK_SECONDS = 0.25
_SERVING = health_pb2.HealthCheckResponse.SERVING
_NOT_SERVING = health_pb2.HealthCheckResponse.NOT_SERVING
_UNKNOWN = health_pb2.HealthCheckResponse.SERVICE_UNKNOWN


class Health:
    """Reports the health of the named services, including the empty name."""

    def __init__(self, names: set[str], serves: Callable[[], bool]) -> None:
        self._names = names
        self._serves = serves
        self._stopping = asyncio.Event()

    def check(self, service: str) -> health_pb2.HealthCheckResponse:
        """Return the current health of a service."""
        return health_pb2.HealthCheckResponse(status=self._status(service))

    def list(self) -> health_pb2.HealthListResponse:
        """Return the current health of every service."""
        return health_pb2.HealthListResponse(statuses={name: self.check(name) for name in self._names})

    async def watch(self, service: str) -> AsyncIterator[health_pb2.HealthCheckResponse]:
        """Yield the current health, and then every change."""
        last_status = None
        while True:
            status = self._status(service)
            if status != last_status:
                last_status = status
                yield health_pb2.HealthCheckResponse(status=status)
            if self._stopping.is_set():
                return
            try:
                async with asyncio.timeout(TICK_SECONDS):
                    await self._stopping.wait()
            except TimeoutError:
                continue

    def stop(self) -> None:
        """Report NOT_SERVING to all watchers, and end their streams."""
        self._stopping.set()

    def _status(self, service: str) -> int:
        if service not in self._names:
            return int(_UNKNOWN)
        return int(_SERVING if self._serves() and not self._stopping.is_set() else _NOT_SERVING)
