"""Reloads a node's configuration and certificates on SIGHUP or pg_reload_conf().

The certificates alone are also reloaded when their files change, as when Kubernetes swaps the symlinks of a Secret.
Open connections keep their certificates. All files are read on threads, because their mount may hang.

Invariant: a reload applies everything that it has read, or nothing.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Final

from shardforge.adapters import logs
from shardforge.config import Config, ConfigError, SecurityConfig, split_address
from shardforge.config.live import LiveConfig, awaiting_restart
from shardforge.config.loading import first_password
from shardforge.config.values import is_wildcard
from shardforge.errors import DatabaseError
from shardforge.ports import Clock
from shardforge.scheduler.jobs import Job, Lifetime, Runner
from shardforge.scheduler.waiting import Tasks
from shardforge.server.tls import Certificates, read_certificates
from shardforge.storage.side_files import read_side_file
from shardforge.telemetry.counters import Labelled

WARNING_TIME: Final = timedelta(days=30)
WATCH_SECONDS: Final = 2.0
"""Changed files are read only after they have been stable for this long, because they may be written one by one."""
_CERTIFICATES: Final = "the certificates"

Stamps = list[tuple[int, int, int] | None]

log = logging.getLogger("shardforge.node")


class Reloader:
    """Holds a node's certificates, and reloads them and the configuration."""

    def __init__(
        self,
        live: LiveConfig,
        source: Callable[[], Awaitable[Config]] | None,
        address: Callable[[], str],
        clock: Clock,
        jobs: Runner,
    ) -> None:
        """`source` reads the configuration. It is None if a program supplied the configuration."""
        self.certificates = Certificates()
        self.users: list[Callable[[Certificates], None]] = []
        self.failures = 0
        self._loaded_stamps: Stamps = []
        self._seen: Stamps = []
        self._rejected_stamps: Stamps = []
        self._reading: list[Stamps] = []
        """The fingerprints of the files that threads are still reading.

        A read may hang forever, so polling starts no second read of the same files.
        """
        self._reload_lock = asyncio.Lock()
        """Serializes reloads, so that a slow read cannot overwrite the result of a later one."""
        self._jobs = jobs
        self._tasks = Tasks()
        self._watching: asyncio.Task[None] | None = None
        self._live = live
        self._source = source
        self._given = self._started = live.now
        self._address = address
        self._clock = clock
        self._level = live.now.monitoring.log_level

    async def open(self) -> None:
        """Read the certificates, and start handling reloads. Raises DatabaseError."""
        security = self._live.now.security
        self._loaded_stamps = self._seen = await _stamps(security)
        self.certificates = await self._read_certificates(security, self._loaded_stamps)
        self._started = await self._read_config()
        self._live.read_again = self.reload
        self._live.listeners.append(self._apply_level)

    async def _read_config(self) -> Config:
        return self._given if self._source is None else await self._source()

    async def _read_certificates(self, security: SecurityConfig, stamps: Stamps) -> Certificates:
        def read() -> Certificates:
            self._reading.append(stamps)
            try:
                return read_certificates(security)
            finally:
                self._reading.remove(stamps)

        return await read_side_file(_CERTIFICATES, read) if security.tls_certificate else Certificates()

    def _apply_level(self) -> None:
        level = self._live.now.monitoring.log_level
        if level != self._level:  # otherwise keep the level from SET log_level
            self._level = level
            logs.set_level(level)

    def _problem(self, certificates: Certificates) -> str:
        host = split_address(self._address())[0]
        return certificates.problem(self._clock.wall_us(), None if is_wildcard(host) else host)

    def check(self) -> None:
        """Log any problem with the certificates, including an upcoming expiry."""
        if self.certificates.peers and self._live.now.security.mixed_tls:
            log.warning("security.mixed_tls is set, so connections with other nodes may lack TLS")
        if problem := self._problem(self.certificates):
            log.error("%s", problem)
            return
        soon = datetime.fromtimestamp(self._clock.wall_us() / 1e6, UTC) + WARNING_TIME
        for key, end in self.certificates.expiries.items():
            if end < soon:
                log.warning("security.%s expires on %s UTC", key, f"{end:%Y-%m-%d %H:%M}")

    async def reload(self) -> bool:
        """Reload everything. Returns whether the new configuration was applied."""
        async with self._reload_lock:
            return await self._reload()

    async def _reload(self) -> bool:
        try:
            config = await self._read_config()
            stamps = await _stamps(config.security)
            certificates = await self._read_valid_certificates(config.security, stamps)
            may_switch = config.security.mixed_tls or self._live.now.security.mixed_tls
            if bool(certificates.peers) != bool(self.certificates.peers) and not may_switch:
                raise ConfigError("TLS between nodes can be switched on or off only through security.mixed_tls")
        except DatabaseError as error:
            self.failures += 1
            log.error("the configuration and the certificates stay as they were: %s", error.message)
            return False
        self._live.reload(config)
        self._take(certificates, stamps)
        self.watch()
        log.info("the configuration and the certificates were read again")
        if restart_keys := awaiting_restart(self._started, config):
            log.warning("only a restart changes %s", ", ".join(restart_keys))
        self.check()
        return True

    async def _read_valid_certificates(self, security: SecurityConfig, stamps: Stamps) -> Certificates:
        """Read the certificates. Raises DatabaseError, also if they have a problem while those in use have none."""
        certificates = await self._read_certificates(security, stamps)
        problem = self._problem(certificates)
        if problem and not self._problem(self.certificates):
            raise ConfigError(problem)
        return certificates

    def _take(self, certificates: Certificates, stamps: Stamps) -> None:
        self.certificates, self._loaded_stamps = certificates, stamps
        for use in self.users:
            use(certificates)

    def watch(self) -> None:
        """Start polling the certificate files, if there are any."""
        if self._watching is None and self._live.now.security.tls_certificate:
            job = Job("certificates", Lifetime.PROCESS, self.look, WATCH_SECONDS)
            self._watching = self._jobs.start(job, self._tasks)

    async def look(self) -> None:
        """Load the certificates if they have changed. Rejected ones are retried, because they may not be valid yet."""
        async with self._reload_lock:
            await self._load_if_changed(self._live.now.security)

    async def _load_if_changed(self, security: SecurityConfig) -> None:
        before, stamps = self._seen, await _stamps(security)
        self._seen = stamps
        if stamps == self._loaded_stamps or stamps != before or stamps in self._reading:
            return
        try:
            certificates = await self._read_valid_certificates(security, stamps)
        except DatabaseError as error:
            if stamps != self._rejected_stamps:
                self._rejected_stamps, self.failures = stamps, self.failures + 1
                log.error("the certificates stay as they were: %s", error.message)
            return
        if stamps == await _stamps(security):
            self._take(certificates, stamps)
            log.info("the certificates have changed, and were read again")
            self.check()

    async def stop(self) -> None:
        """Stop polling the files."""
        await self._tasks.stop()

    def metrics(self) -> dict[str, int | Labelled]:
        """Metrics for monitoring."""
        ends: dict[tuple[str, ...], float] = {
            (key,): end.timestamp() for key, end in self.certificates.expiries.items()
        }
        return {"certificate_expiry_seconds": Labelled(("key",), ends), "reloads_failed_total": self.failures}


async def read_first_password(security: SecurityConfig) -> str:
    """Run `first_password`, reading the file on a thread. Raises DatabaseError."""
    read = partial(first_password, security)
    return await read_side_file("security.password_file", read) if security.password_file else read()


async def _stamps(security: SecurityConfig) -> Stamps:
    """Return a fingerprint of each file that changes when the file does. Symbolic links are followed."""
    files = security.tls_certificate, security.tls_key, security.tls_ca, security.tls_client_ca
    paths = [Path(file) for file in files if file]
    return await read_side_file(_CERTIFICATES, lambda: [_stamp(path) for path in paths]) if paths else []


def _stamp(file: Path) -> tuple[int, int, int] | None:
    try:
        found = file.stat()
    except OSError:  # reading the file will report the cause
        return None
    return found.st_ino, found.st_ctime_ns, found.st_size
