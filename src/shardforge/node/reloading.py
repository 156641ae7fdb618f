"""A node reads its configuration and its certificates again, on SIGHUP or pg_reload_conf().

It also reads its certificates alone when their files have changed, as when Kubernetes swaps the links of a Secret.
Invariant: it takes all that it has read, or nothing. Connections that are open keep their certificates.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from shardforge.adapters import logs
from shardforge.config import Config, ConfigError, SecurityConfig, split_address
from shardforge.config.live import LiveConfig, awaiting_restart
from shardforge.config.values import is_wildcard
from shardforge.errors import DatabaseError
from shardforge.ports import Clock
from shardforge.scheduler.jobs import Job, Lifetime, Runner
from shardforge.scheduler.waiting import Tasks
from shardforge.server.tls import Certificates, read_certificates
from shardforge.telemetry.counters import Labelled

WARNING_TIME: Final = timedelta(days=30)
WATCH_SECONDS: Final = 2.0
"""Files are read when they have stayed the same for so long, because they may be written one after the other."""

Stamps = list[tuple[int, int, int] | None]

log = logging.getLogger("shardforge.node")


class Reloader:
    """The certificates of a node, and the way to renew them and its configuration."""

    def __init__(
        self,
        live: LiveConfig,
        source: Callable[[], Config] | None,
        address: Callable[[], str],
        clock: Clock,
        jobs: Runner,
    ) -> None:
        """`source` reads the configuration; None: a program has given it. Raises DatabaseError."""
        config = live.now
        self._taken = self._seen = _stamps(config.security)
        self._refused: Stamps = []
        self._jobs = jobs
        self._tasks = Tasks()
        self._watching: asyncio.Task[None] | None = None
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
            stamps, certificates = _stamps(read.security), self._usable(read.security)
            may_switch = read.security.mixed_tls or self._live.now.security.mixed_tls
            if bool(certificates.peers) != bool(self.certificates.peers) and not may_switch:
                raise ConfigError("TLS between nodes is switched on or off only by way of security.mixed_tls")
        except DatabaseError as error:
            self.failures += 1
            log.error("the configuration and the certificates stay as they were: %s", error.message)
            return False
        self._live.reload(read)
        self._take(certificates, stamps)
        self.watch()
        log.info("the configuration and the certificates were read again")
        if later := awaiting_restart(self._started, read):
            log.warning("only a restart changes %s", ", ".join(later))
        self.check()
        return True

    def _usable(self, security: SecurityConfig) -> Certificates:
        """The certificates in the files, unless they are worse than those in use. Raises DatabaseError."""
        certificates = read_certificates(security)
        problem = self._problem(certificates)
        if problem and not self._problem(self.certificates):
            raise ConfigError(problem)
        return certificates

    def _take(self, certificates: Certificates, stamps: Stamps) -> None:
        self.certificates, self._taken = certificates, stamps
        for use in self.users:
            use(certificates)

    def watch(self) -> None:
        """Look at the files from now on, if there are any."""
        if self._watching is None and self._live.now.security.tls_certificate:
            job = Job("certificates", Lifetime.PROCESS, self.look, WATCH_SECONDS)
            self._watching = self._jobs.start(job, self._tasks)

    async def look(self) -> None:
        """Take certificates that have changed. Refused ones are tried again, because they may not be valid yet."""
        security = self._live.now.security
        before, stamps = self._seen, _stamps(security)
        self._seen = stamps
        if stamps == self._taken or stamps != before:
            return
        try:
            certificates = self._usable(security)
        except DatabaseError as error:
            if stamps != self._refused:
                self._refused, self.failures = stamps, self.failures + 1
                log.error("the certificates stay as they were: %s", error.message)
            return
        if stamps == _stamps(security):
            self._take(certificates, stamps)
            log.info("the certificates have changed, and were read again")
            self.check()

    async def stop(self) -> None:
        """Look at the files no more."""
        await self._tasks.stop()

    def metrics(self) -> dict[str, int | Labelled]:
        """Metrics for monitoring."""
        ends: dict[tuple[str, ...], float] = {
            (key,): end.timestamp() for key, end in self.certificates.expiries.items()
        }
        return {"certificate_expiry_seconds": Labelled(("key",), ends), "reloads_failed_total": self.failures}


def _stamps(security: SecurityConfig) -> Stamps:
    """Values that change with the files. Symbolic links are followed."""
    files = security.tls_certificate, security.tls_key, security.tls_ca, security.tls_client_ca
    return [_stamp(Path(file)) for file in files if file]


def _stamp(file: Path) -> tuple[int, int, int] | None:
    try:
        found = file.stat()
    except OSError:  # reading it tells why
        return None
    return found.st_ino, found.st_ctime_ns, found.st_size
