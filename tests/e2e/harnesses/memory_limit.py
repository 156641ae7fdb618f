"""A node with 1 GB of memory loads, indexes, backs up, queries, updates and deletes a table that is larger than that.

Each step checks its answers, and prints the peak of the anonymous memory of the node with its workers. The kernel
enforces the limit if this process may make a control group below its own. It needs Linux.

    python -m tests.e2e.harnesses.memory_limit [--megabytes 3000] [--steps index,clients]
"""

from __future__ import annotations

import argparse
import hashlib
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from tests.e2e.harnesses.resources import MB, disk_of, limit_memory, memory_of
from tests.e2e.servers import ServerProcess
from tests.property.test_bounded_memory import ORDERED, UNORDERED, random_query

LIMIT = 1024 * MB
ROW_BYTES = 2000
KINDS = 1000
CLIENTS = 20
SLICE_ROWS = 30_000
"""Of each client. Together they have more than the limit."""
RANDOM_CLIENTS = 8
SAMPLE_SECONDS = 0.05
STEP_SECONDS_MAX = 3600
DISK_SECONDS_MAX = 600
EMPTY_BYTES_MAX = 200 * MB
"""An empty node keeps its reserve, and the room that its logs have allocated ahead."""


def body_of(number: int) -> str:
    """The text of a row, which compresses only by half."""
    return hashlib.shake_128(b"%d" % number).hexdigest(ROW_BYTES // 2)


def _ask(node: ServerProcess, query: str) -> list[Any]:
    with node.connect() as connection:
        return connection.execute(query).fetchall()


def _change(node: ServerProcess, statement: str) -> int:
    with node.connect() as connection:
        return connection.execute(statement).rowcount


def _check_kind(node: ServerProcess, kind: int, numbers: range) -> None:
    found = _ask(node, f"SELECT id, body FROM t WHERE kind = {kind} ORDER BY id")
    assert found == [(number, body_of(number)) for number in numbers], f"wrong rows of the kind {kind}"


def _copy(node: ServerProcess, rows: int) -> None:
    with node.connect() as connection:
        cursor = connection.execute("CREATE TABLE t (id int PRIMARY KEY, kind int, body text)")
        with cursor.copy("COPY t FROM STDIN") as copy:
            for number in range(rows):
                copy.write(f"{number}\t{number % KINDS}\t{body_of(number)}\n")
    assert _ask(node, "SELECT count(*), sum(length(body)) FROM t") == [(rows, rows * ROW_BYTES)], "rows are missing"


def _index(node: ServerProcess, rows: int) -> None:
    _change(node, "CREATE INDEX ON t (kind)")
    _check_kind(node, 7, range(7, rows, KINDS))


def _backup(node: ServerProcess, rows: int) -> None:
    with tempfile.TemporaryDirectory(dir=node.folder) as folder:
        command = [sys.executable, "-m", "shardforge", "backup", "create", folder, "--host", node.advertised]
        subprocess.run(command, stdout=subprocess.DEVNULL, timeout=STEP_SECONDS_MAX, check=True)
        assert disk_of(Path(folder)) >= rows * ROW_BYTES // 2, "the backup is too small to have all rows"


def _clients(node: ServerProcess, rows: int) -> None:
    size = min(SLICE_ROWS, rows)
    firsts = [(rows - size) * client // CLIENTS for client in range(CLIENTS)]
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(partial(_client, node), [range(first, first + size) for first in firsts]))


def _client(node: ServerProcess, numbers: range) -> None:
    """Hold a sorted slice in a cursor, group the slice meanwhile, and then read the cursor."""
    own = f"t WHERE id >= {numbers.start} AND id < {numbers.stop}"
    with node.connect() as connection:
        connection.execute(f"DECLARE held CURSOR WITH HOLD FOR SELECT id, body FROM {own} ORDER BY body")
        groups = f"SELECT count(*), sum(id) FROM (SELECT min(id) AS id FROM {own} GROUP BY body) g"
        assert connection.execute(groups).fetchall() == [(len(numbers), sum(numbers))], "wrong groups"
        count, last = 0, ""
        while fetched := connection.execute("FETCH 500 FROM held").fetchall():
            for number, body in fetched:
                assert number in numbers, "a row of another slice"
                assert last < body == body_of(number), "a wrong row, or one out of order"
                count, last = count + 1, body
        assert count == len(numbers), "the cursor has lost rows"


def _random(node: ServerProcess, rows: int) -> None:
    """Each query runs alone, and then for several clients, who leave each other less memory."""
    for name in ORDERED | UNORDERED:
        query, types = random_query(random.Random(f"{rows} {name}"), name)
        _change(node, "; ".join(types))
        answers = [_ask(node, query)]
        with ThreadPoolExecutor(RANDOM_CLIENTS) as pool:
            answers += pool.map(partial(_ask, node), [query] * RANDOM_CLIENTS)
        if name in UNORDERED:
            answers = [sorted(answer, key=repr) for answer in answers]
        assert all(answer == answers[0] for answer in answers), f"different answers to {query}"
        _change(node, "DROP TYPE one, pair")


def _update(node: ServerProcess, rows: int) -> None:
    assert _change(node, "UPDATE t SET kind = kind + 1") == rows, "a wrong count"
    assert _ask(node, f"SELECT count(*) FROM t WHERE kind = id % {KINDS} + 1") == [(rows,)], "rows are unchanged"
    _check_kind(node, 8, range(7, rows, KINDS))


def _delete(node: ServerProcess, rows: int) -> None:
    assert _change(node, "DELETE FROM t") == rows, "a wrong count"
    assert _ask(node, "SELECT count(*) FROM t") == [(0,)], "rows are left"
    _check_kind(node, 8, range(0))


def _disk(node: ServerProcess, rows: int) -> None:
    deadline = time.monotonic() + DISK_SECONDS_MAX
    while disk_of(node.data) > EMPTY_BYTES_MAX:
        assert time.monotonic() < deadline, f"the disk of {rows} rows has not come back"
        time.sleep(1)


STEPS: dict[str, Callable[[ServerProcess, int], None]] = {
    "copy": _copy,
    "index": _index,
    "backup": _backup,
    "clients": _clients,
    "random": _random,
    "update": _update,
    "delete": _delete,
    "disk": _disk,
}


def measured(name: str, node: ServerProcess, rows: int, pool: ThreadPoolExecutor) -> int:
    """Run a step, print its line, and return its peak. Raises what the step raises."""
    assert node.process is not None, "started"
    begun, peak = time.monotonic(), memory_of(node.process.pid)
    step = pool.submit(STEPS[name], node, rows)
    while wait([step], SAMPLE_SECONDS).not_done and time.monotonic() - begun < STEP_SECONDS_MAX:
        peak = max(peak, memory_of(node.process.pid))
    seconds, disk = time.monotonic() - begun, disk_of(node.data)
    print(f"{name:8} {seconds:7.1f} s   peak {peak // MB:5} MB   disk {disk // MB:6} MB", flush=True)
    if (code := node.process.poll()) is not None:
        print(f"The node has ended with {code}.", (node.folder / "stderr").read_text()[-4000:], flush=True)
    step.result(timeout=0)
    return peak


def main() -> int:
    """Run the steps; 1 if the node has passed the limit."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=3000, help="the size of the table")
    parser.add_argument("--steps", default=",".join(STEPS), help="some of %(default)s; copy always runs")
    options = parser.parse_args()
    chosen = {"copy", *options.steps.split(",")}
    if chosen - STEPS.keys() or ("disk" in chosen and "delete" not in chosen):
        parser.error(f"the steps are {', '.join(STEPS)}, and disk needs delete")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the node and its group go then too
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        node = ServerProcess(Path(folder), settings={"SHARDFORGE_STORAGE_GC_RETENTION_SEC": "5"})
        limit_memory(node, LIMIT, stack)
        stack.callback(node.kill)
        node.start()
        peak = max(measured(name, node, options.megabytes * MB // ROW_BYTES, pool) for name in STEPS if name in chosen)
    return int(peak >= LIMIT)


if __name__ == "__main__":
    sys.exit(main())
