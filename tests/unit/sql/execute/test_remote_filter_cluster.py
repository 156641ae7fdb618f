"""A scan of a shard that another node leads: only rows that pass its condition are sent, and answers are the same."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import psycopg
import pytest

from shardforge.config import Config
from shardforge.ids import ShardId
from shardforge.shard.calls.messages import Answer, Call
from shardforge.shard.calls.reads import Scanned
from shardforge.shard.client.client import Shard
from shardforge.shard.leader.orphans import pending_in
from shardforge.shard.state.descriptor import KEY_SPACE_END, KEY_SPACE_START
from shardforge.testing import Cluster, cluster

ROWS = 10_000
STREAM_BYTES = 64 << 10
"""Of writes that a transaction keeps in memory."""
ALL_KEYS = KEY_SPACE_START, KEY_SPACE_END
DATA = ShardId(1)
SETTLED_SECONDS_MAX = 60.0
Connection = psycopg.Connection[Any]

pytestmark = pytest.mark.interpreted


class Sent:
    """What nodes answer to scans of shards that they lead."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.rows = self.pages = self.bytes = 0
        ask = Shard.ask

        async def counted(shard: Shard, call: Call) -> Answer:
            found = await ask(shard, call)
            if isinstance(found, Scanned) and shard.id == DATA:
                rows = [row for some, _ in found.parts for row in some]
                self.pages += 1
                self.rows += len(rows)
                self.bytes += sum(len(key) + len(value) for key, value in rows)
            return found

        monkeypatch.setattr(Shard, "ask", counted)

    def clear(self) -> None:
        self.rows = self.pages = self.bytes = 0


def without_a_replica(made: Cluster) -> int:
    """The node that lacks the data's shard, once the controller leads that and has resolved its intents."""
    node = made._running[made.serving]
    deadline = time.monotonic() + SETTLED_SECONDS_MAX
    while True:
        status = made._do(node.operations.status())
        [shard] = [one for one in status["shards"] if one["id"] == DATA]
        placed = len(shard["voters"]) == 3 and not shard["learners"] and shard["leader"] == status["serving_node"]
        if placed and not made._do(pending_in(node.sessions.instance.store.coordinator.client, [ALL_KEYS])):
            [spare] = {1, 2, 3, 4} - set(shard["voters"])
            return spare
        assert time.monotonic() < deadline, status


@pytest.fixture(scope="module")
def far() -> Iterator[str]:
    """The connection string of a node that has to ask for every row."""
    config = replace(
        Config(),
        sharding=replace(Config().sharding, initial_shard_count=1, max_shard_load=0),
        sql=replace(Config().sql, transaction_stream_size=STREAM_BYTES, auto_analyze=False),
        columns=replace(Config().columns, enabled=False),  # they would be asked for what takes many rows
    )
    with cluster(nodes=4, config=config) as made:
        with psycopg.connect(made.dsn, autocommit=True) as connection:
            connection.execute("CREATE TABLE t (id int PRIMARY KEY, a int, s text, n numeric)")
            connection.execute(
                "CREATE TABLE g (tenant int, id int, a int, PRIMARY KEY (tenant, id)) WITH (shard_key = 'tenant')"
            )
            connection.execute(
                "CREATE TABLE h (tenant int, id int, PRIMARY KEY (tenant, id)) WITH (shard_key = 'tenant')"
            )
            connection.execute(
                f"INSERT INTO t SELECT i, i % 1000, repeat('x', 100), i FROM generate_series(1, {ROWS}) i"
            )
            connection.execute("INSERT INTO g SELECT i % 10, i, i % 100 FROM generate_series(1, 3000) i")
            connection.execute("INSERT INTO h SELECT i % 10, i FROM generate_series(1, 3000) i")
            connection.execute("ALTER TABLE t ADD COLUMN late int DEFAULT 5, DROP COLUMN n")
        yield made.node_dsn(without_a_replica(made))


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> Sent:
    return Sent(monkeypatch)


@pytest.fixture(params=["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def connection(far: str, request: pytest.FixtureRequest) -> Iterator[Connection]:
    """A transaction that is rolled back at the end."""
    with psycopg.connect(far) as made:
        made.isolation_level = psycopg.IsolationLevel[request.param.replace(" ", "_")]
        yield made
        made.rollback()


def test_rows_that_are_left_out_count_as_read(far: str, sent: Sent) -> None:
    with psycopg.connect(far, autocommit=True) as connection:
        lines = connection.execute("EXPLAIN ANALYZE SELECT id FROM t WHERE a = 7").fetchall()
    assert (sent.rows, f"Rows Read: {ROWS}'" in str(lines)) == (ROWS // 1000, True), lines


def test_only_rows_that_pass_are_sent(connection: Connection, sent: Sent) -> None:
    found = connection.execute("SELECT id FROM t WHERE a = 7 AND s LIKE 'x%' ORDER BY id").fetchall()
    assert found == [(7 + 1000 * n,) for n in range(10)]
    assert sent.rows == 10
    assert sent.bytes < 10 * 200
    assert sent.pages <= ROWS // 2048 + 1 or connection.isolation_level is psycopg.IsolationLevel.SERIALIZABLE
    sent.clear()
    assert connection.execute("SELECT count(*) FROM t WHERE a = %s", (7,)).fetchone() == (10,)
    assert connection.execute("SELECT count(*) FROM t WHERE late = 6").fetchone() == (0,)
    assert sent.rows == 10, "parameters too, and what a column was added with"
    sent.clear()
    assert connection.execute("SELECT count(*) FROM t WHERE s ~ 'y'").fetchone() == (0,)
    assert sent.rows == ROWS, "a regular expression is not on the list"


def test_a_remote_shard_compares_texts_in_the_order_of_their_collation(far: str, sent: Sent) -> None:
    with psycopg.connect(far) as connection:
        found = connection.execute("SELECT count(*) FROM t WHERE s COLLATE \"en_US\" < 'Y' AND a = 7").fetchone()
    assert (found, sent.rows) == ((10,), 10)


def test_own_writes_are_seen(connection: Connection, sent: Sent) -> None:
    connection.execute("DELETE FROM t WHERE id = 7")
    connection.execute("UPDATE t SET a = 7 WHERE id = 8")
    connection.execute("UPDATE t SET a = 8 WHERE id = 1007")
    connection.execute("INSERT INTO t VALUES (-1, 7, 'new')")
    sent.clear()
    found = connection.execute("SELECT id FROM t WHERE a = 7 ORDER BY id").fetchall()
    assert found == [(-1,), (8,), *((7 + 1000 * n,) for n in range(2, 10))]
    assert sent.rows == 10, "what the shard has, as far as it passes there"


def test_own_writes_that_wait_in_the_shard_are_seen(connection: Connection, sent: Sent) -> None:
    many = 2 * STREAM_BYTES // 100
    connection.execute("UPDATE t SET a = 3000 WHERE id <= %s", (many,))
    sent.clear()
    assert connection.execute("SELECT count(*) FROM t WHERE a = 3000").fetchone() == (many,)
    assert sent.rows == 0, "the committed rows do not pass, and the others are no rows yet"
    left = sum(n % 1000 == 7 for n in range(many + 1, ROWS + 1))
    assert connection.execute("SELECT count(*) FROM t WHERE a = 7").fetchone() == (left,)
    assert sent.rows == 10


def test_a_limit_counts_rows_that_pass(connection: Connection, sent: Sent) -> None:
    assert len(connection.execute("SELECT id FROM t WHERE a >= 990 LIMIT 5").fetchall()) == 5
    assert 5 <= sent.rows < 5 + 4 * 5 + 64
    sent.clear()
    assert len(connection.execute("SELECT id FROM t WHERE a = 7 LIMIT 50").fetchall()) == 10
    assert sent.rows == 10
    ordered = connection.execute("SELECT id FROM t WHERE a = 7 ORDER BY id DESC LIMIT 3").fetchall()
    assert ordered == [(9007,), (8007,), (7007,)]
    all_ordered = connection.execute("SELECT id FROM t WHERE a < 50 ORDER BY id LIMIT 70").fetchall()
    assert all_ordered == [(n,) for n in range(1, ROWS) if n % 1000 < 50][:70]


def test_changes_find_their_rows_there(connection: Connection, sent: Sent) -> None:
    assert connection.execute("UPDATE t SET s = 'changed' WHERE a = 9").rowcount == 10
    assert sent.rows == 10
    assert connection.execute("DELETE FROM t WHERE a = 9 AND s = 'changed'").rowcount == 10
    sent.clear()
    locked = connection.execute("SELECT id FROM t WHERE a = 11 FOR UPDATE").fetchall()
    assert len(locked) == 10
    assert sent.rows == 10


def test_an_error_is_the_same(connection: Connection, sent: Sent) -> None:
    with pytest.raises(psycopg.errors.DivisionByZero), connection.transaction():
        connection.execute("SELECT id FROM t WHERE 1 / (a - 5) > 0")
    sent.clear()
    connection.execute("UPDATE t SET a = 6 WHERE a = 5")
    found = connection.execute("SELECT count(*) FROM t WHERE 1 / (a - 5) = 1").fetchone()
    assert found == (20,), "what an own write hides raises nothing"


def test_tables_that_share_a_span_are_told_apart_there(connection: Connection, sent: Sent) -> None:
    assert connection.execute("SELECT count(*) FROM h").fetchone() == (3000,)
    assert sent.rows == 3000, "none of g"
    sent.clear()
    assert connection.execute("SELECT count(*) FROM g WHERE a = 5").fetchone() == (30,)
    assert sent.rows == 30
    assert len(connection.execute("SELECT id FROM g LIMIT 100").fetchall()) == 100


def test_a_join_reads_what_passes(connection: Connection, sent: Sent) -> None:
    sql = "SELECT count(*) FROM g JOIN t ON t.id = g.id WHERE g.a = 5 AND t.a < 500"
    expected = sum(n % 100 == 5 and n % 1000 < 500 for n in range(1, 3001))
    assert connection.execute(sql).fetchone() == (expected,)
    assert sent.rows <= 60 or sent.rows == 30 + ROWS // 2, "by key, or hashed"


def test_a_serializable_reader_conflicts_with_what_would_have_passed(far: str, sent: Sent) -> None:
    """A row that was left out is in the span that was read: who changes it so that it passes is in conflict."""
    with psycopg.connect(far) as one, psycopg.connect(far) as other:
        for each in (one, other):
            each.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
        assert one.execute("SELECT count(*) FROM t WHERE a = 2000").fetchone() == (0,)
        assert other.execute("SELECT count(*) FROM t WHERE a = 2000").fetchone() == (0,)
        one.execute("UPDATE t SET a = 2000 WHERE id = 1")
        other.execute("UPDATE t SET a = 2000 WHERE id = 2")
        one.commit()
        with pytest.raises(psycopg.errors.SerializationFailure):
            other.commit()
    with psycopg.connect(far, autocommit=True) as connection:
        connection.execute("UPDATE t SET a = 1 WHERE id = 1")
