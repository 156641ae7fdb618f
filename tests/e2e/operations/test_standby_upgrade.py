"""A standby of release 0.6.0 and its primary are upgraded under load, in the manual's order, and lose nothing."""

from __future__ import annotations

from pathlib import Path

import pytest

from shardforge.versions import NEWEST
from tests.e2e.client import row
from tests.e2e.clusters import STEADY, ClusterProcesses
from tests.e2e.commands import command_at
from tests.e2e.dumps import assert_equal_dumps
from tests.e2e.operations.busy_clients import BusyClients
from tests.e2e.operations.test_rolling_upgrade import check_nothing_is_lost
from tests.e2e.waiting import until
from tests.golden.releases import PREVIOUS_RELEASE, source_of

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(900)]


def run(cluster: ClusterProcesses, *words: object) -> str:
    done = command_at(cluster.running[0], *words)
    assert done.returncode == 0, done
    return done.stdout + done.stderr


def install(cluster: ClusterProcesses, number: int, settings: dict[str, str]) -> None:
    node = cluster.nodes[number]
    node.stop()
    node.settings = settings
    node.start()
    cluster.settle()


def catch_up(standby: ClusterProcesses, primary: ClusterProcesses) -> dict:
    """Wait until the standby has the primary's present, and return its status."""
    with primary.connect() as connection:
        now_us = row(connection, "SELECT now()")[0].timestamp() * 1e6
    status = standby.until(lambda status: ((status["standby"] or {}).get("moment_us") or 0) > now_us)["standby"]
    assert not status["failing"], status
    with standby.running[0].connect() as connection:
        assert row(connection, "SELECT sum(balance) FROM account") == (0,)
    return status


@pytest.mark.needs("pg_dump")
def test_nothing_is_lost_and_the_standby_need_not_compare(tmp_path: Path) -> None:
    old, place = STEADY | {"PYTHONPATH": str(source_of(PREVIOUS_RELEASE, tmp_path))}, tmp_path / "place"
    primary, standby = (ClusterProcesses(tmp_path / name, settings=old) for name in ("primary", "standby"))
    with primary, standby:
        primary.grow(1)
        standby.grow(3)
        with primary.connect() as connection:
            connection.execute("ALTER SYSTEM SET backup.every = '2s'")
            connection.execute(f"ALTER SYSTEM SET backup.destination = '{place}'")
        until(lambda: any(place.glob("*/manifest")))
        clients = BusyClients(primary)
        with clients.at_work():
            run(standby, "standby", "follow", place)
            for number in standby.nodes:
                catch_up(standby, primary)
                install(standby, number, STEADY)
            standby.until(lambda status: status["cluster_version"] == NEWEST.label)
            catch_up(standby, primary)
            clients.restarting = 1
            install(primary, 1, STEADY)
            primary.until(lambda status: status["cluster_version"] == NEWEST.label)
            clients.restarting = 0
            clients.all_advance()
            assert not catch_up(standby, primary)["last_comparison"]
        moment = run(primary, "standby", "demote").split()[-1]
        promote = ("standby", "promote", "--to", moment, "--take-over", "--accept", "replication")
        assert 'replication slot "follower"' in run(standby, *promote)
        check_nothing_is_lost(standby, clients)
        assert_equal_dumps(primary.running[0], standby.running[0])
        standby.verify("--constraints")
