"""A routed statement gives the answer of an ordinary one, whatever its types and its session's settings are.

Each statement runs twice on the same rows: in a block that is rolled back, where nothing is routed, and then alone.
"""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from shardforge.errors import DatabaseError
from shardforge.shard.calls.lone_changes import ChangeMade, QueryRows
from shardforge.shard.transport import wire
from shardforge.sim.network import Parcel
from tests.asynchronous import given_by
from tests.sim.commit_scenes import SNAPSHOT, Stage, moment, play

VALUES = {
    "bool": "t",
    "int2": "-32768",
    "int8": "9223372036854775807",
    "float4": "0.1",
    "float8": "-0",
    "numeric": "1.500",
    "numeric(5, 1)": "NaN",
    "text": "žluťoučký",
    "char(4)": "ab",
    "bytea": "\\x00ff",
    "uuid": "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11",
    "date": "0044-03-15 BC",
    "timetz": "04:05:06+05:30",
    "timestamptz": "infinity",
    "interval": "1 mon -2 days 00:00:00.000003",
    "json": '{"b": 1,  "b": 2}',
    "jsonb": '{"b": [1.50, null]}',
    "inet": "192.0.2.1/24",
    "int[]": "[0:1][2:3]={{1,NULL},{3,4}}",
    "numrange": "(1.0,2.50]",
    "point": "(1.5,-2)",
    "varbit": "10110",
    "tsvector": "fat:2A cat",
    "money": "12.34",
    "mood": "glad",
    "pair": '(1,"a b")',
    "positive": "7",
}
TABLES = (
    "CREATE TYPE mood AS ENUM ('sad', 'glad')",
    "CREATE TYPE pair AS (a int, b text)",
    "CREATE DOMAIN positive AS int CHECK (VALUE > 0)",
    """CREATE TABLE item (shop int, id int, n int CHECK (n < 100), note text, owner text DEFAULT current_user,
        twice int GENERATED ALWAYS AS (2 * n) STORED, PRIMARY KEY (shop, id), UNIQUE (shop, note))
        WITH (shard_key = 'shop')""",
    "INSERT INTO item VALUES (1, 1, 1, 'one', 'ann'), (1, 2, 2, 'two', 'bob'), (2, 1, 3, 'one', 'ann')",
    "CREATE ROLE ann",
    "GRANT SELECT, UPDATE, DELETE ON item TO ann",
)
ROW = "WHERE shop = 1 AND id = 1"
SHOWN = """concat_ws('|', '01/02/2020 03:04'::timestamptz + n * interval '1 day', n * interval '26 hours',
    n / 3::float8, owner::bytea, (enum_range(NULL::mood))[n], ROW(n, owner)::pair, current_user, 'today'::date)"""
SETTINGS = (
    "TimeZone = 'Asia/Kathmandu'",
    "DateStyle = 'German, DMY'",
    "IntervalStyle = iso_8601",
    "extra_float_digits = -3",
    "bytea_output = escape",
    "ROLE ann",
)
OF_THE_SESSION = (
    "pg_backend_pid()",
    "current_setting('app.name')",
    "session_user",
    "current_schema",
    "to_tsvector(owner || ' runs')",
    "('item' || left('', n))::regclass",
    "has_table_privilege('item', 'INSERT')",
)


class Comparison:
    """The client of a stage, and how many of its statements leaders have answered."""

    def __init__(self, stage: Stage) -> None:
        self.client, self.other = stage.client, stage.other
        self._routed = 0
        stage.cluster.world.watchers.append(self._watch)

    def _watch(self, parcel: Parcel) -> None:
        if parcel.answer and parcel.method == wire.METHOD:
            self._routed += isinstance(wire.decode(parcel.answer, wire.ANSWERS), (ChangeMade, QueryRows))

    async def _answers(self, sql: str, params: tuple[Any, ...], table: str) -> str:
        try:
            return repr(
                [await self.client.driver.execute(sql, params), await self.client.rows(f"TABLE {table} ORDER BY 1, 2")]
            )
        except DatabaseError as error:
            return f"{error.sqlstate} {error.message}"

    async def is_routed(self, sql: str, *params: Any, table: str = "item") -> bool:
        """Compare until the leader has answered, and three times at most."""
        before = self._routed
        for _ in range(3):
            await self.client.run(SNAPSHOT)
            ordinary = await self._answers(sql, params, table)
            await self.client.run("ROLLBACK")
            assert await self._answers(sql, params, table) == ordinary, sql
            if self._routed > before:
                return True
            await asyncio.sleep(0.01)
        return False


async def types(c: Comparison) -> None:
    names = [f"c{place}" for place in range(len(VALUES))]
    columns = ", ".join(map(" ".join, zip(names, VALUES, strict=True)))
    await c.other.run(f"CREATE TABLE v (shop int, id int, {columns}, PRIMARY KEY (shop, id)) WITH (shard_key = 'shop')")
    literals, marks = [f"'{text}'" for text in VALUES.values()], [f"${place + 1}" for place in range(len(VALUES))]
    assert await c.is_routed(f"INSERT INTO v VALUES (1, 1, {', '.join(literals)})", table="v")
    for values, params in ((["NULL"] * len(names), ()), (literals, ()), (marks, VALUES.values())):
        assigned = ", ".join(map(" = ".join, zip(names, values, strict=True)))
        assert await c.is_routed(f"UPDATE v SET {assigned} {ROW} RETURNING {', '.join(names[:19])}", *params, table="v")
        assert await c.is_routed("SELECT *, v, v::text, to_json(v) FROM v WHERE shop = 1", table="v")
    assert not await c.is_routed(f"DELETE FROM v {ROW} RETURNING *", table="v")


async def settings(c: Comparison) -> None:
    for setting in SETTINGS:
        await c.client.run(f"SET {setting}")
        assert await c.is_routed(f"UPDATE item SET note = {SHOWN} {ROW} RETURNING note"), setting
        assert await c.is_routed(f"SELECT {SHOWN} FROM item WHERE shop = 1 ORDER BY id"), setting


async def functions_of_the_session(c: Comparison) -> None:
    await c.client.run("SET app.name = mine", "SET default_text_search_config = simple", "SET ROLE ann")
    for function in OF_THE_SESSION:
        assert not await c.is_routed(f"UPDATE item SET note = {function} {ROW}"), function
        assert not await c.is_routed(f"SELECT {function} FROM item WHERE shop = 1"), function


async def changes(c: Comparison) -> None:
    for row in (9, 1, 2):
        assert await c.is_routed(f"UPDATE item SET n = n + 1 WHERE shop = 1 AND id = {row} AND n IN (1, 7) RETURNING *")
    for wrong in ("n = 100", "n = 1 / (n - n)", "note = 'two'"):
        assert not await c.is_routed(f"UPDATE item SET {wrong} {ROW}")
    assert await c.is_routed("INSERT INTO item VALUES (1, 3, 4, 'three') RETURNING twice, owner")
    assert not await c.is_routed("INSERT INTO item VALUES (1, 4, 0, 'three') RETURNING 1 / n")
    assert not await c.is_routed("INSERT INTO item VALUES (1, 4, 0, 'three')")
    for row in (9, 3):
        assert await c.is_routed("DELETE FROM item WHERE shop = $1 AND id = $2 RETURNING note", 1, row)
    assert await c.is_routed("INSERT INTO item VALUES (1, 4, 0, 'three') RETURNING id")


async def queries(c: Comparison) -> None:
    for query in (
        "SELECT FROM item WHERE shop = 1",
        "SELECT NULL, 'x', 1.10, avg(n), array_agg(note ORDER BY id) FROM item WHERE shop = 1",
        "SELECT a.note, b.note FROM item a LEFT JOIN item b ON (b.shop, b.id) = (a.shop, a.n + 1) WHERE a.shop = 1",
        "SELECT id, rank() OVER (ORDER BY n DESC) FROM item WHERE shop = 1 AND id IN (1, 2, 3) ORDER BY 2 LIMIT 5",
        "SELECT n FROM item WHERE shop = 2 AND note = 'one'",
        "SELECT count(*) FROM t WHERE id = 1",
    ):
        assert await c.is_routed(query), query
    assert await c.is_routed("SELECT n FROM item WHERE shop = $1 AND id IN ($2, $3, $4) ORDER BY id", 1, 2, 3, 4)
    assert not await c.is_routed("SELECT 1 / (n - 2) FROM item WHERE shop = 1")
    assert not await c.is_routed("SELECT n FROM item WHERE shop IN (1, 2)")


async def names_and_rights(c: Comparison) -> None:
    query, like = "SELECT note FROM item WHERE shop = 1", "(LIKE public.item INCLUDING ALL) WITH (shard_key = 'shop')"
    await c.other.run("ALTER TABLE item ENABLE ROW LEVEL SECURITY", "CREATE SCHEMA s", f"CREATE TABLE s.item {like}")
    await c.other.run("CREATE POLICY own ON item USING (owner = current_user)")
    for change in ("SET search_path = s", "RESET search_path", "SET ROLE ann"):
        await c.client.run(change)
        assert await c.is_routed(query), change
    await c.is_routed("DELETE FROM item WHERE shop = 1 AND id = 2")
    await c.other.run("REVOKE SELECT ON item FROM ann")
    assert not await c.is_routed(query)
    await c.client.run("RESET ROLE", f"CREATE TEMP TABLE item {like}")
    assert not await c.is_routed(query)


async def counters(c: Comparison) -> None:
    counted = "SELECT idx_scan, idx_tup_fetch, n_tup_upd FROM pg_stat_user_tables WHERE relname = 'item'"
    unmet = f"UPDATE item SET n = 1 {ROW} AND n < 0"
    for sql, more in (
        (f"UPDATE item SET n = 1 {ROW}", [1, 1, 1]),
        (unmet, [1, 1, 0]),
        ("SELECT n FROM item WHERE shop = 1", [1, 2, 0]),
    ):
        assert await c.is_routed(sql)
        [before] = await c.client.rows(counted)
        await c.client.run(sql)
        [after] = await c.client.rows(counted)
        assert [new - old for old, new in zip(before, after, strict=True)] == more, sql


@pytest.mark.parametrize(
    "part", [types, settings, functions_of_the_session, changes, queries, names_and_rights, counters]
)
@given_by(play)
async def test_a_routed_statement_answers_as_an_ordinary_one(stage: Stage, *, part: Any) -> None:
    await stage.other.run("BEGIN", *TABLES, "COMMIT")
    await moment()  # the leader declines until the intents are resolved
    await part(Comparison(stage))
