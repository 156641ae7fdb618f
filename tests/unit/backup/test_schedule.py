"""The settings and the rules of scheduled backups, and what of them may be shown."""

from __future__ import annotations

import subprocess
import sys

import pytest

from shardforge.backup.cluster import beside_protection, full_protection
from shardforge.backup.schedule import rules
from shardforge.backup.schedule.record import Record, described
from shardforge.backup.store_errors import without_credentials
from shardforge.cluster.status import for_anybody
from shardforge.config import Config, ConfigError
from shardforge.config.live import altered
from shardforge.txn.feeds.protected_timestamps import ProtectedTimestamp

TERMS = rules.Terms(every=10, keep=100, outage=3600)


@pytest.mark.parametrize(
    "value",
    ["", "/backups", "file:///backups", "s3://my.bucket/a b", "gs://b", "abfss://c@account.dfs.core.windows.net/a"],
)
def test_a_destination_is_kept_as_it_was_written(value: str) -> None:
    assert altered(Config(), "backup.destination", value).backup.destination == value


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("destination", "s3://id:hunter2@bucket/shop"),
        ("destination", "s3://id:hun/hunter2@bucket"),
        ("destination", "s3://hunter2@bucket"),
        ("destination", "az://container/shop?sig=hunter2"),
        ("destination", "https://hunter2.example/shop"),
        ("destination", "hunter2"),
        ("destination", "file://"),
        ("key_file", "hunter2"),
        ("every", "10"),
        ("every", "0s"),
        ("every", "2d"),
        ("keep", "-1d"),
    ],
)
def test_a_bad_value_is_refused_and_a_secret_is_not_repeated(key: str, value: str) -> None:
    with pytest.raises(ConfigError, match=f"backup.{key}.*expected") as caught:
        altered(Config(), f"backup.{key}", value)
    assert "hunter2" not in str(caught.value)


def test_errors_of_a_store_lose_their_credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "hunter2")
    told = without_credentials("GET http://ann:word@store:9000/a?sig=x&y=z failed for hunter2")
    assert told == "GET http://store:9000/a failed for ..."


@pytest.mark.slow
def test_a_call_that_hangs_does_not_keep_its_process_from_ending() -> None:
    program = """
import asyncio, threading
from shardforge.backup.threads import on_destination_thread
async def main():
    loop, begun = asyncio.get_running_loop(), asyncio.Event()
    hang = lambda: (loop.call_soon_threadsafe(begun.set), threading.Event().wait())
    asyncio.ensure_future(on_destination_thread(hang))
    await begun.wait()
asyncio.run(main())
"""
    subprocess.run([sys.executable, "-c", program], timeout=60, check=True)


def test_a_stranger_does_not_learn_where_the_backups_are() -> None:
    backups = {"destination": "s3://vault", **described(Record(error="s3://vault is away", sqlstate="58030"))}
    told = str(for_anybody({"nodes": [], "shards": [], "backups": backups}))
    assert "58030" in told
    assert "vault" not in told


def test_pauses_after_failures_grow_up_to_the_interval() -> None:
    assert [rules.next_attempt_delay(TERMS, failures) for failures in (0, 1, 2, 3, 5, 10**6)] == [10, 1, 2, 4, 10, 10]
    assert rules.next_attempt_delay(TERMS._replace(every=3600), 10**6) == rules.RETRY_SECONDS_MAX


def test_a_clock_that_is_ahead_prunes_nothing_more() -> None:
    assert rules.prune_cutoff(TERMS, 500_000_000, 10**18) == rules.prune_cutoff(TERMS, 10**18, 500_000_000) == 4e8
    assert rules.prune_cutoff(TERMS._replace(keep=0), 10**18, 10**18) == 0


@pytest.mark.parametrize(
    ("kept", "stuck", "disk", "gives_way"),
    [
        (3000, 3000, "ok", False),
        (4000, 4000, "ok", True),
        (40000, None, "ok", False),  # a long backup that advances
        (40000, 5, "ok", False),  # and that fails once
        (40000, None, "short", False),
        (40, 5, "short", True),
        (40, None, "full", True),
        (5, 5, "full", False),
    ],
)
def test_old_versions_give_way_to_time_and_to_disks(kept: int, stuck: int | None, disk: str, gives_way: bool) -> None:
    assert rules.must_give_way(TERMS, kept, stuck, short=disk != "ok", full=disk == "full") == gives_way


def test_the_protection_of_a_full_backup_is_left_over_only_once_a_later_one_is_known() -> None:
    done, running = (beside_protection("place") + token for token in ("done", "running"))
    moments = {done: 10, full_protection("place"): 11, running: 20}
    rows = {name: ProtectedTimestamp(at, 0, versions=at != 11) for name, at in moments.items()}
    assert rules.left_over(rows, "place", 30) == [done]
