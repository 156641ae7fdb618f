"""grpc.health.v1 for load balancers: SERVING while statements can be run by way of this node, not in a minority."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable

from grpc_health.v1 import health_pb2

TICK_SECONDS = 0.25
_SERVING = health_pb2.HealthCheckResponse.SERVING
_NOT_SERVING = health_pb2.HealthCheckResponse.NOT_SERVING
_UNKNOWN = health_pb2.HealthCheckResponse.SERVICE_UNKNOWN


class Health:
    """Health of the named services, the empty name among them."""

    def __init__(self, names: set[str], serves: Callable[[], bool]) -> None:
        self._names = names
        self._serves = serves
        self._stopping = asyncio.Event()

    def check(self, service: str) -> health_pb2.HealthCheckResponse:
        """The health now."""
        return health_pb2.HealthCheckResponse(status=self._status(service))

    def list(self) -> health_pb2.HealthListResponse:
        """The health of every service now."""
        return health_pb2.HealthListResponse(statuses={name: self.check(name) for name in self._names})

    async def watch(self, service: str) -> AsyncIterator[health_pb2.HealthCheckResponse]:
        """The health now, and whenever it changes."""
        told = None
        while True:
            status = self._status(service)
            if status != told:
                told = status
                yield health_pb2.HealthCheckResponse(status=status)
            if self._stopping.is_set():
                return
            try:
                async with asyncio.timeout(TICK_SECONDS):
                    await self._stopping.wait()
            except TimeoutError:
                continue

    def stop(self) -> None:
        """Tell watchers, and let them go."""
        self._stopping.set()

    def _status(self, service: str) -> int:
        if service not in self._names:
            return int(_UNKNOWN)
        return int(_SERVING if self._serves() and not self._stopping.is_set() else _NOT_SERVING)
