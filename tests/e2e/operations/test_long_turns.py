"""A real node tells what has held its event loop."""

from __future__ import annotations

import gc
import re
import signal
import time
from typing import Any
from urllib.request import urlopen

import pytest

from bench.servers import free_port
from shardforge.adapters.long_turns import LONG_SECONDS
from shardforge.sql.session.preparing import shared_plans
from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import until

HELD_SECONDS = 1.2 * LONG_SECONDS


def work() -> None:
    ends = time.thread_time() + HELD_SECONDS
    while time.thread_time() < ends:
        pass


class SlowToFree:
    def __init__(self) -> None:
        self.itself = self

    def __del__(self) -> None:
        work()


def plan_slowly() -> None:
    """In the node: the planning of some statements holds the loop."""
    plan = shared_plans._plan_and_store

    def slowly(session: Any, *more: Any) -> Any:
        if "works" in session.query:
            work()
        elif "collects" in session.query:
            SlowToFree()
            gc.collect(1)
        return plan(session, *more)

    shared_plans._plan_and_store = slowly


@pytest.mark.slow
def test_long_turns_are_logged_and_counted_by_their_causes(fresh: ServerProcess):
    fresh.arguments, fresh.prepare = ("--metrics-port", str(port := free_port())), plan_slowly
    fresh.start()

    def metric(name: str) -> float:
        with urlopen(f"http://127.0.0.1:{port}/metrics") as answer:
            return float(re.findall(rf"^shardforge_{re.escape(name)} (.*)", answer.read().decode(), re.MULTILINE)[0])

    def is_logged(words: str) -> bool:
        return words in (fresh.folder / "stderr").read_text()

    with fresh.connect() as session:
        session.execute("SELECT 'secret' AS works")
        until(lambda: is_logged("it was running a statement (process") and is_logged("'SELECT ? AS works') in "))
        assert is_logged("work (test_long_turns.py:")
        session.execute("SELECT 1 AS collects")
        until(lambda: is_logged("garbage collection took"))
    assert metric('long_turns_total{cause="statement"}') >= 1
    assert metric('long_turns_total{cause="collection"}') == 1
    assert metric("longest_collection_seconds") >= HELD_SECONDS

    before = metric('long_turns_total{cause="not_running"}')
    fresh.send(signal.SIGSTOP)
    time.sleep(2 * LONG_SECONDS)  # the length of the pause is what the node is to notice
    fresh.send(signal.SIGCONT)
    until(lambda: metric('long_turns_total{cause="not_running"}') > before and is_logged("the process was not running"))
    assert not is_logged("secret")
