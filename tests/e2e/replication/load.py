"""pgbench that begins again whenever its server has gone."""

from __future__ import annotations

import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from tests.e2e.waiting import until

RUNS_MAX = 600


@contextmanager
def pgbench(dsn: str, rate: int) -> Iterator[None]:
    over = threading.Event()

    def work() -> None:
        for _ in range(RUNS_MAX):
            subprocess.run(["pgbench", "-nc2", "-T1", f"-R{rate}", dsn], capture_output=True, timeout=120, check=False)
            if over.wait(0.05):
                return

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


def history_grows(connect) -> None:
    """Return when a server has got more transactions."""

    def count() -> int:
        with connect() as client:
            return client.execute("SELECT count(*) FROM pgbench_history").fetchone()[0]

    before = count()
    until(lambda: count() > before + 50)
