"""A node reads its configuration and its certificates again, on SIGHUP or pg_reload_conf().

Invariant: it takes all that it has read, or nothing. Connections that are open keep their certificates.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Final

from shardforge.adapters import logs
from shardforge.config import Config, ConfigError, split_address
from shardforge.config.live import LiveConfig, awaiting_restart
from shardforge.config.values import is_wildcard
from shardforge.errors import DatabaseError
from shardforge.ports import Clock
from shardforge.server.tls import Certificates, read_certificates
from shardforge.telemetry.counters import Labelled

WARNING_TIME: Final = timedelta(days=30)

log = logging.getLogger("shardforge.node")


class Reloader:
    """The certificates of a node, and the way to renew them and its configuration."""

    def __init__(
        self, live: LiveConfig, source: Callable[[], Config] | None, address: Callable[[], str], clock: Clock
    ) -> None:
        """`source` reads the configuration; None: a program has given it. Raises DatabaseError."""
        config = live.now
        self.certificates = read_certificates(config.security)
        self.users: list[Callable[[Certificates], None]] = []
        self.failures = 0
        self._live = live
        self._source = source or (lambda: config)
        self._started = self._source()
        self._address = address
        self._clock = clock
        self._level = config.monitoring.log_level
        live.read_again = self.reload
        live.listeners.append(self._apply_level)

    def _apply_level(self) -> None:
        level = self._live.now.monitoring.log_level
        if level != self._level:  # otherwise SET log_level stays in force
            self._level = level
            logs.set_level(level)

    def _problem(self, certificates: Certificates) -> str:
        host = split_address(self._address())[0]
        return certificates.problem(self._clock.wall_us(), None if is_wildcard(host) else host)

    def check(self) -> None:
        """Log what is wrong with the certificates, or will be soon."""
        if self.certificates.peers and self._live.now.security.mixed_tls:
            log.warning("security.mixed_tls is set, so connections with other nodes may lack TLS")
        if problem := self._problem(self.certificates):
            log.error("%s", problem)
            return
        soon = datetime.fromtimestamp(self._clock.wall_us() / 1e6, UTC) + WARNING_TIME
        for key, end in self.certificates.expiries.items():
            if end < soon:
                log.warning("security.%s expires on %s UTC", key, f"{end:%Y-%m-%d %H:%M}")

    def reload(self) -> bool:
        """Read everything again; whether it counts now."""
        try:
            read = self._source()
            certificates = read_certificates(read.security)
            may_switch = read.security.mixed_tls or self._live.now.security.mixed_tls
            if bool(certificates.peers) != bool(self.certificates.peers) and not may_switch:
                raise ConfigError("TLS between nodes is switched on or off only by way of security.mixed_tls")
            problem = self._problem(certificates)
            if problem and not self._problem(self.certificates):
                raise ConfigError(problem)
        except DatabaseError as error:
            self.failures += 1
            log.error("the configuration and the certificates stay as they were: %s", error.message)
            return False
        self.certificates = certificates
        self._live.reload(read)
        for use in self.users:
            use(certificates)
        log.info("the configuration and the certificates were read again")
        if later := awaiting_restart(self._started, read):
            log.warning("only a restart changes %s", ", ".join(later))
        self.check()
        return True

    def metrics(self) -> dict[str, int | Labelled]:
        """Metrics for monitoring."""
        ends: dict[tuple[str, ...], float] = {
            (key,): end.timestamp() for key, end in self.certificates.expiries.items()
        }
        return {"certificate_expiry_seconds": Labelled(("key",), ends), "reloads_failed_total": self.failures}
