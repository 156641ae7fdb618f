"""The guides, typed as printed. Only their ports are replaced, by free ones."""

from __future__ import annotations

import re
import runpy
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import psycopg
import pytest

import shardforge
from tests.e2e.commands import command
from tests.e2e.pages import blocks
from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import SECONDS_MAX, until

pytestmark = pytest.mark.e2e


class Terminal:
    """The tutorial's folder and its jobs. Nodes and commands are forks, which saves each two seconds of loading."""

    def __init__(self, folder: Path, undo: ExitStack) -> None:
        self.folder, self._undo = folder, undo
        self.nodes = {f"n{number}": ServerProcess(folder / f"n{number}") for number in (1, 2, 3)}
        self._ports = {str(5432 + place): str(node.port) for place, node in enumerate(self.nodes.values())}
        self._jobs: list[Any] = []
        [program] = blocks("guides/tutorial.md", "python")
        (folder / "shop.py").write_text(self._with_free_ports(program))

    def _with_free_ports(self, text: str) -> str:
        return re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda port: self._ports[port[0]], text)

    def type(self, block: str) -> str:
        """What the last command of a block prints. Each one must succeed."""
        lines = re.findall(r'(?:"[^"]*"|[^"\n])+', self._with_free_ports(block))
        return [self._run(shlex.split(line)) for line in lines][-1]

    def _run(self, words: list[str]) -> str:
        match words:
            case ["shardforge", "start", "--data-dir", name, "--bind", address, *others, "2>>", _, "&"]:
                node = self.nodes[name]
                assert address == node.advertised
                node.arguments = tuple(others)
                self._undo.callback(node.kill)
                node.start()
                self._jobs.append(node)
            case ["shardforge", *arguments] if "--host" in arguments:
                done = command(*arguments)
                assert done.returncode == 0, done.stdout + done.stderr
                return done.stdout
            case ["python", *arguments, "&"]:
                job = subprocess.Popen([sys.executable, *arguments], cwd=self.folder, stdout=subprocess.PIPE, text=True)
                self._jobs.append(self._undo.enter_context(job))
                self._undo.callback(job.kill)
            case ["python", *arguments]:
                line = [sys.executable, *arguments]
                return subprocess.check_output(line, cwd=self.folder, text=True, timeout=SECONDS_MAX)
            case ["sleep", _]:  # until the sales have begun, which a busy machine may take longer for
                before = self.sold()
                until(lambda: self.sold() > before)
            case ["kill", "-9", job]:
                self._jobs[int(job.removeprefix("%")) - 1].kill()
            case ["wait", job]:
                return str(self._jobs[int(job.removeprefix("%")) - 1].communicate(timeout=SECONDS_MAX)[0])
            case _:
                raise AssertionError(f"cannot type {words}")
        return ""

    def sold(self) -> Any:
        with self.nodes["n1"].connect() as connection:
            return connection.execute("SELECT count(*) FROM ticket").fetchall()[0][0]

    def has_three_voters(self) -> bool:
        with shardforge.connect(self.nodes["n2"].advertised) as database:
            status = database.status()
        whole = all(len(shard["voters"]) == 3 and not shard["voters_outgoing"] for shard in status["shards"])
        return whole and status["health"] == "healthy"


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    with ExitStack() as undo:
        yield Terminal(tmp_path, undo)


def test_the_tutorials_shop_sells_each_ticket_once_while_its_node_is_killed(terminal: Terminal) -> None:
    start, tables, sell, grow, shards, kill, count, restart, check = blocks("guides/tutorial.md", "sh")
    sold_first, sold_later, counted = blocks("guides/tutorial.md", "text")
    terminal.type(start + tables)
    assert terminal.type(sell) == sold_first
    terminal.type(grow)
    until(terminal.has_three_voters)
    assert "voters" in terminal.type(shards).lower()
    assert terminal.type(kill) == sold_later
    assert terminal.nodes["n1"].process is None
    assert counted.strip() in terminal.type(count)
    terminal.type(restart)
    until(terminal.has_three_voters)
    assert "healthy" in terminal.type(check.replace(" --check", ""))


def test_the_tutorials_loop_repeats_only_what_was_not_committed(
    terminal: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A kill seldom falls between a commit and its answer, so here the answer is lost on purpose."""
    terminal.type("".join(blocks("guides/tutorial.md", "sh", "Start a node")))
    shop = runpy.run_path(str(terminal.folder / "shop.py"))
    end = psycopg.Transaction.__exit__
    runs = []

    def lose_the_first_answer(transaction: psycopg.Transaction, failure: Any, *others: Any) -> None:
        end(transaction, failure, *others)
        if failure is None:
            monkeypatch.undo()
            raise psycopg.OperationalError("server closed the connection unexpectedly")

    def sell(connection: psycopg.Connection[Any]) -> None:
        runs.append(connection)
        shop["sell_ticket"](connection)
        if len(runs) == 1:
            connection.execute("SELECT pg_terminate_backend(pg_backend_pid())")

    monkeypatch.setattr(psycopg.Transaction, "__exit__", lose_the_first_answer)
    shop["transact"](sell)
    assert psycopg.Transaction.__exit__ is end, "an answer was lost"
    assert (len(runs), terminal.sold()) == (2, 1)
    with pytest.raises(psycopg.errors.CheckViolation):
        shop["transact"](lambda connection: connection.execute("UPDATE concert SET seats_left = -1"))


@pytest.fixture
def connection() -> Iterator[psycopg.Connection[Any]]:
    with shardforge.connect() as database, psycopg.connect(database.dsn, autocommit=True) as made:
        yield made


def rows_of(connection: psycopg.Connection[Any], block: str) -> list[Any]:
    """The rows of all statements of a block."""
    cursors = [connection.execute(statement.encode()) for statement in block.split(";\n") if statement]
    return [row for cursor in cursors if cursor.description for row in cursor]


def test_the_schema_of_tenants_does_what_its_guide_says(connection: psycopg.Connection[Any]) -> None:
    change, replicate, schema, work, login = blocks("guides/keys.md", "sql")
    rows_of(connection, schema)
    assert rows_of(connection, work) == [("ada@example.com", "Write the plan")]
    assert rows_of(connection, login) == [(7,)]
    assert "member_email_key" in str(rows_of(connection, f"EXPLAIN {login}"))
    connection.execute("INSERT INTO tenant VALUES (8, 'Other')")
    with pytest.raises(psycopg.errors.UniqueViolation):
        connection.execute("INSERT INTO member (tenant_id, email) VALUES (8, 'ada@example.com')")
    assert rows_of(connection, change)
    options = rows_of(connection, "SELECT reloptions FROM pg_class WHERE relname IN ('task', 'comment')")
    assert options == [(["shard_key=tenant_id"],)] * 2
    rows_of(connection, replicate)
    options = rows_of(connection, "SELECT reloptions FROM pg_class WHERE relname = 'currency'")
    assert options == [(["sharding=replicated"],)]


def test_the_guide_to_capacity_measures_a_sample(connection: psycopg.Connection[Any]) -> None:
    [size] = blocks("guides/capacity.md", "sql")
    empty = rows_of(connection, size)
    connection.execute("CREATE TABLE sample AS SELECT repeat('x', 1000) FROM generate_series(1, 500)")
    [(loaded,)] = rows_of(connection, size)
    assert [(loaded,)] != empty
    assert loaded.endswith(" kB")
