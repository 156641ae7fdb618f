"""A node with 1 GB of memory loads, indexes, backs up, queries, updates and deletes a table that is larger than that.

Each step checks its answers, and prints the peak of the anonymous memory of the node with its workers. The kernel
enforces the limit if this process may make a control group below its own. It needs Linux.
"""

from __future__ import annotations

import hashlib
import random
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from tests.e2e.servers import ServerProcess
from tests.e2e.soaks.faults import WordError
from tests.e2e.soaks.resources import MB, disk_of, limit_memory, peak_memory
from tests.e2e.soaks.runner import Workload

LIMIT = 1024 * MB
ROW_BYTES = 2000
KINDS = 1000
CLIENTS = 20
SLICE_ROWS = 30_000
"""Of each client. Together they have more than the limit."""
RANDOM_CLIENTS = 8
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
        command = node.command_line("backup", "create", folder)[len(node.prefix) :]  # outside the limit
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
    from tests.property.test_bounded_memory import ORDERED, UNORDERED, random_query  # it loads a whole node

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


STEPS = {step.__name__[1:]: step for step in (_copy, _index, _backup, _clients, _random, _update, _delete, _disk)}


class MemoryLimit(Workload):
    """A table of `size` megabytes. The step `copy` always runs."""

    def prepare(self) -> None:
        self._chosen = chosen = {"copy", *(self.run.soak.steps or STEPS)}
        if chosen - STEPS.keys() or ("disk" in chosen and "delete" not in chosen) or self.run.soak.nodes > 1:
            raise WordError(f"it takes one node, the steps are {', '.join(STEPS)}, and disk needs delete")
        group = self.run.stack.enter_context(ExitStack())  # it must outlive the node
        self.cluster.before_start.append(lambda _, node: limit_memory(node, LIMIT, group))

    def begin(self) -> None:
        [node], rows = self.cluster.running, self.run.soak.size * MB // ROW_BYTES
        for name, step in STEPS.items():
            if name in self._chosen:
                peak = peak_memory(self.cluster, partial(step, node, rows), STEP_SECONDS_MAX)
                self.run.say(f"{name:8} peak {peak // MB:5} MB   disk {disk_of(node.data) // MB:6} MB")
                assert peak < LIMIT, "the node has passed its memory"
