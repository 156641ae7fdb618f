"""`tenant top` ranks tenants from samples, and names them as the other commands expect."""

from __future__ import annotations

import asyncio
import shlex
import subprocess
from collections import Counter
from random import Random

import msgspec
import pytest
from typer.testing import CliRunner

from shardforge.cli.main import app
from shardforge.cli.remote import Remote
from shardforge.errors import DatabaseError
from shardforge.node import Node, shard_leaders
from shardforge.node.tenants import names
from shardforge.node.tenants.names import NO_ROWS, NULL, quoted
from shardforge.node.tenants.samples import Marks
from shardforge.node.tenants.top import TOP, RankedTenant, TopTenants
from shardforge.shard.leader.request_rate import RequestRate
from shardforge.shard.leader.work_sample import PIECES_MAX, WorkSample
from shardforge.sql.session.cluster.tenants import tenant_of
from shardforge.versions import OLDEST
from tests.inprocess import run, run_each
from tests.planting import entries
from tests.three_nodes import until

KEYS = [
    ("a int", "-42", "-42"),
    ("a varchar(9)", "'it''s'", """'it'"'"'s'"""),
    ("a text", "'(NULL)'", "'(NULL)'"),
    ("a citext", "'Acme'", "Acme"),
    ("a uuid", f"'{'a' * 32}'", "aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa"),
    ("a date", "'2030-01-02'", "2030-01-02"),
    ("a interval", "'1 day'", "'1 day'"),
    ("a plan", "'paid'", "paid"),
    ("a int, b text", "-42, 'eu'", "-42 eu"),
]
"""The columns of a shard key, a tenant in SQL, and how it is shown."""


async def top(node: Node, limit: int = 20) -> TopTenants:
    await until(lambda: node.controller)
    return await node.peering.calls.to(node.id, TOP, limit)


async def test_a_tenant_is_shown_as_the_other_commands_take_it(node, session) -> None:
    await run_each(session, "CREATE EXTENSION citext", "CREATE TYPE plan AS ENUM ('free', 'paid')")
    for number, (columns, tenant, _) in enumerate([*KEYS, ("a bool", "NULL", NULL), ("a text", "'gone'", NO_ROWS)]):
        key = ", ".join(column.split()[0] for column in columns.split(", "))
        await run(session, f"CREATE TABLE t{number} ({columns}, id serial PRIMARY KEY) WITH (shard_key = '{key}')")
        await run(session, f"INSERT INTO t{number} VALUES ({tenant})")
    await run(session, f"DELETE FROM t{len(KEYS) + 1}")

    found = await top(node)
    shown = {one.table: one.value for one in found.largest if one.table}
    assert shown == {f"public.t{number}": key[2] for number, key in enumerate([*KEYS, ("", "", NULL)])}
    assert {one.value for one in found.largest if not one.table} <= {NO_ROWS}, "deleted values are not named"
    assert (found.silent_nodes, found.unweighed_shards) == ([], [])
    assert sum(one.share for one in found.largest) == pytest.approx(1)
    for number, (_, _, words) in enumerate(KEYS):
        start, end = tenant_of(
            session.catalog.table("public", f"t{number}", ()), shlex.split(words), session.settings
        ).span
        [(key, _)] = await entries(session, f"t{number}", "")
        assert start <= key < end


async def test_a_schema_may_be_dropped_while_tenants_are_named(node, session, monkeypatch) -> None:
    async def after_a_drop(*arguments) -> names.Name:
        await run(session, "DROP SCHEMA s CASCADE")
        return await name_in(*arguments)

    name_in = names._name_in
    monkeypatch.setattr(names, "_name_in", after_a_drop)
    await run_each(
        session, "CREATE SCHEMA s", "CREATE TABLE s.t (a int) WITH (shard_key = 'a')", "INSERT INTO s.t VALUES (7)"
    )
    assert [(one.value, one.table) for one in (await top(node)).largest] == [("7", "s.t")]


async def test_a_mistake_is_refused(node, monkeypatch) -> None:
    async def refusal(limit: int) -> str:
        with pytest.raises(DatabaseError) as refused:
            await top(node, limit)
        return refused.value.sqlstate

    assert [await refusal(0), await refusal(101)] == ["22023", "22023"]
    monkeypatch.setattr(node.peering.gate, "version", OLDEST)
    assert await refusal(1) == "55000"


@pytest.mark.needs("bash")
def test_a_shell_reads_a_quoted_value_back() -> None:
    texts = ["", "a b", "it's", "$(x) `y` \\", "é\x1b[2Jb", "a\nb\t'\\", "\u202eabc", "\x9b1"]
    words = [quoted(text) for text in texts]
    assert all(word.isprintable() for word in words)
    read = subprocess.check_output(["bash", "-c", f"printf '%s\\0' {' '.join(words)}"])
    assert read.decode().split("\0")[:-1] == texts


def test_few_marks_keep_the_share_of_each_tenant() -> None:
    random, marks, exact = Random(1), Marks(100), Counter[bytes]()
    for tenant in range(300):
        for row in range(3000 if tenant % 100 == 7 else random.randrange(1, 30)):
            weight = random.randrange(1, 200)
            marks.add(tenant.to_bytes(2) + row.to_bytes(2), weight)
            exact[tenant.to_bytes(2)] += weight
    estimated = Counter[bytes]()
    for key, weight in marks.result():
        estimated[key[:2]] += weight
    assert len(marks.result()) <= 200
    assert estimated.total() == exact.total()
    assert max(abs(estimated[tenant] - exact[tenant]) for tenant in exact) < 0.02 * exact.total()


def test_a_full_sample_stands_for_all_requests() -> None:
    sample = WorkSample()
    for number in range(8 * PIECES_MAX):
        sample.add_requests([b"hot"] * 100 if number % 2 else [b"cold"])
    counts = Counter[bytes]()
    for key, count in sample.requests():
        counts[key] += count
    assert counts == pytest.approx({b"hot": 400 * PIECES_MAX, b"cold": 4 * PIECES_MAX}, rel=0.15)


async def test_a_caller_that_shared_a_sample_does_not_end_the_next_one() -> None:
    class Clock:
        def __init__(self) -> None:
            self.rings = asyncio.Event()

        async def sleep(self, _seconds: float) -> None:
            await self.rings.wait()

    async def begin() -> tuple[Clock, asyncio.Task[list[WorkSample]]]:
        task = asyncio.create_task(shard_leaders.sample_loads([load], clock := Clock()))
        await asyncio.sleep(0)
        return clock, task

    async def end(clock: Clock, task: asyncio.Task[list[WorkSample]]) -> list[tuple[bytes, float]]:
        clock.rings.set()
        return (await task)[0].requests()

    load = RequestRate()
    first, second = await begin(), await begin()
    load.count(b"early")
    assert await end(*first) == [(b"early", 1)]
    third = await begin()
    assert await end(*second) == [(b"early", 1)]
    load.count(b"late")
    assert (await end(*third), load.sample) == ([(b"late", 1)], None)


def test_the_command_reports_what_is_missing(monkeypatch) -> None:
    tenant = RankedTenant("42", "public.t", "d", 2_500_000.0, 0.5, [(3, 2), (4, None)])
    answer = msgspec.msgpack.encode(TopTenants([], [tenant], [5], [6, 7]))
    monkeypatch.setattr(Remote, "ask", lambda *_: answer)
    result = CliRunner().invoke(app, ["tenant", "top"])
    lines = result.stdout.splitlines()
    assert (result.exit_code, lines[0]) == (1, "Busiest tenants: none")
    assert [cell.strip() for cell in lines[-1].split("|")] == [
        "42",
        "50.0%",
        "2.5 MB",
        "3,4",
        "2,none",
        "public.t",
        "d",
    ]
    assert result.stderr.splitlines() == [
        "incomplete: node 5 did not respond, so its load is missing",
        "incomplete: the sizes in these shards are missing: 6, 7",
    ]
