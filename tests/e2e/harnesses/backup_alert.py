"""The shipped alert fires in a real Prometheus while the store of the backups is away, and ends when it is back.

    python -m tests.e2e.harnesses.backup_alert

It needs `weed` and `prometheus`. The rules are `deploy/alerts.yml` as it is, so this takes as long as the alert waits.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from bench.servers import free_port
from tests.e2e.commands import command
from tests.e2e.servers import ServerProcess
from tests.e2e.services import Prometheus, Store, require

ALERT = "ShardForgeBackupFails"
SECONDS_MAX = 20 * 60


def run(folder: Path) -> None:
    """Raises AssertionError."""
    store, port = Store(folder / "store"), free_port()
    node = ServerProcess(folder / "node", settings=store.variables, arguments=("--metrics-port", str(port)))
    prometheus = Prometheus(folder / "prometheus", {"shardforge": [port]})

    def wait(what: str, holds: Callable[[], object]) -> None:
        begun = time.monotonic()
        while not holds():
            assert time.monotonic() < begun + SECONDS_MAX, f"it never happens that {what}: {prometheus.alerts()}"
            time.sleep(1.0)
        print(f"{what} after {time.monotonic() - begun:.0f} s; alerts: {prometheus.alerts()}", flush=True)

    with ExitStack() as stack:
        for process in (store, node, prometheus):
            stack.callback(process.kill)
            process.start()
        with node.connect() as connection:
            connection.execute("ALTER SYSTEM SET backup.every = '10s'")
            connection.execute(f"ALTER SYSTEM SET backup.destination = '{store.place}'")
        listing = ("backup", "list", store.place)
        wait("a backup is there", lambda: "can be restored" in command(*listing, settings=store.variables).stdout)
        assert ALERT not in prometheus.alerts(), "the alert is raised although all is well"
        store.kill()
        wait(f"the store is away and {ALERT} fires", lambda: prometheus.alerts().get(ALERT) == "firing")
        store.start()
        wait("the store is back and the alert ends", lambda: ALERT not in prometheus.alerts())


def main() -> None:
    """Run from the command line."""
    require("weed", "prometheus")
    with tempfile.TemporaryDirectory(prefix="shardforge-alert-") as folder:
        run(Path(folder))


if __name__ == "__main__":
    main()
