"""The rules by which a leader answers a tenant's short query. Each has a mutant, and a scene that notices it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from shardforge.shard.calls.commits import Finish
from shardforge.shard.calls.controller import Renew
from shardforge.shard.calls.lone_changes import RunQuery
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.session.fastpath.routing import queries
from shardforge.sql.session.plan_cache import confinement
from shardforge.sql.session.plan_cache.route import Route
from shardforge.sql.session.transaction.admission import is_still_admitted
from shardforge.txn.spans import SpanScan
from tests.sim.commit_scenes import SNAPSHOT, Scene, Stage, add, moment, noticing, play
from tests.sim.commits.test_routed_changes import calls_of, commit_before_the_call, teach

SUM = "SELECT sum(n) FROM item WHERE shop = 1"
RAISE = "UPDATE item SET n = 5 WHERE shop = {} AND id = 1"


async def open_shops(s: Stage, query: str = SUM) -> None:
    """Shops 1 and 2 lie in shard 1. Each has two items, with n = 2."""
    await s.other.run(
        "CREATE TYPE mood AS ENUM ('old')",
        "CREATE TABLE item (shop int, id int, n int, m mood, PRIMARY KEY (shop, id)) WITH (shard_key = 'shop')",
        "INSERT INTO item SELECT s, i, 2, 'old' FROM generate_series(1, 2) s, generate_series(1, 2) i",
    )
    await teach(s.client, query)


async def a_block_has_written_one_shop(s: Stage) -> None:
    await open_shops(s)
    await s.client.run("BEGIN", RAISE.format(2))
    calls = calls_of(s)
    assert await s.client.value(SUM) == 4
    assert [call for call in calls if call is not Renew] == [RunQuery]
    await s.client.run(RAISE.format(1))
    assert await s.client.value(SUM) == 7


async def a_query_names_a_second_shop(s: Stage) -> None:
    both = "SELECT (SELECT sum(n) FROM item WHERE shop = {}) + (SELECT sum(n) FROM item WHERE shop = {})"
    await open_shops(s, both.format(1, 1))
    await s.client.run("BEGIN", RAISE.format(2))
    assert [await s.client.value(both.format(*shops)) for shops in ((1, 2), (2, 1))] == [11, 11]


async def a_join_leads_to_a_second_shop(s: Stage) -> None:
    joined = "SELECT b.n FROM item a JOIN item b ON (b.shop, b.id) = (a.n, a.id) WHERE a.shop = 1 AND a.id = 1"
    await open_shops(s, joined)
    await s.client.run("BEGIN", RAISE.format(2))
    assert await s.client.value(joined) == 5


async def an_optional_filter_is_switched_off(s: Stage) -> None:
    optional = f"{SUM} AND ({{0}} = 0 OR id = {{0}})"
    await open_shops(s, optional.format(1))
    await teach(s.client, optional.format(0))
    calls = calls_of(s)
    assert [await s.client.value(optional.format(item)) for item in (1, 0, 2)] == [2, 4, 2]
    assert [call for call in calls if call is not Renew] == [RunQuery] * 3


async def a_block_keeps_its_snapshot(s: Stage) -> None:
    await open_shops(s)
    await s.client.run(SNAPSHOT, SUM)
    await s.other.run(RAISE.format(1))
    assert await s.client.value(SUM) == 4


async def a_block_has_renamed_a_label(s: Stage) -> None:
    labels = "SELECT min(m::text) FROM item WHERE shop = 1"
    await open_shops(s, labels)
    await s.client.run("BEGIN", "ALTER TYPE mood RENAME VALUE 'old' TO 'new'")
    assert await s.client.value(labels) == "new"


async def a_committed_row_is_still_an_intent(s: Stage) -> None:
    await open_shops(s)
    held = s.cluster.hold(Finish, count=None)
    await s.other.run("BEGIN", add(s.b), RAISE.format(1), "COMMIT")
    total = asyncio.create_task(s.client.value(SUM))
    await moment()
    held.release()
    assert await total == 7


async def the_rows_move_to_a_child_unannounced(s: Stage) -> None:
    await open_shops(s)
    move = "WITH old AS (DELETE FROM ONLY item RETURNING *) INSERT INTO child TABLE old"
    await s.other.run("BEGIN", "CREATE TABLE child () INHERITS (item)", move)
    held, total = s.hold(RunQuery), asyncio.create_task(s.client.value(SUM))
    await commit_before_the_call(s, held, is_announced=False)
    assert await total == 4


async def a_label_is_renamed_while_the_rows_are_on_their_way(s: Stage) -> None:
    first = "SELECT n, m FROM item WHERE shop = 1 ORDER BY id LIMIT 1"
    await open_shops(s, first)
    held, rows = s.hold(RunQuery, answers=True), asyncio.create_task(s.client.rows(first))
    await held.caught()
    await s.other.run("BEGIN", "ALTER TYPE mood RENAME VALUE 'old' TO 'new'", RAISE.format(1), "COMMIT")
    await moment()
    held.release()
    assert await rows in ([(2, "old")], [(5, "new")])


MUTANTS: list[tuple[Scene, Callable[..., Any], str, str]] = [
    (a_block_has_written_one_shop, queries._sees_committed, "key.startswith(prefix)", "False"),
    (a_query_names_a_second_shop, confinement._Tenant.prefix, " or found.count(found[0]) < len(found)", ""),
    (a_join_leads_to_a_second_shop, confinement._compared_with, " and value.column in joined", ""),
    (an_optional_filter_is_switched_off, Route._make_signature, ", *plan.known.true", ""),
    (a_block_keeps_its_snapshot, queries._sees_committed, "not transaction.sees_newest or ", ""),
    (a_block_has_renamed_a_label, queries.route_query, "session.overlay is not None", "False"),
    (a_committed_row_is_still_an_intent, SpanScan._reader, "not reader.knows_span(", "False and ("),
    (the_rows_move_to_a_child_unannounced, CatalogStore.is_in_force, "not self.has_pending_ddl() and ", ""),
    (
        a_label_is_renamed_while_the_rows_are_on_their_way,
        is_still_admitted,
        " and session.has_same_catalog()",
        "",
    ),
]


@pytest.mark.parametrize("scene", [mutant[0] for mutant in MUTANTS])
def test_a_routed_query_sees_what_an_ordinary_one_does(scene: Scene) -> None:
    play(scene)


test_a_broken_rule_is_noticed = noticing(MUTANTS)
