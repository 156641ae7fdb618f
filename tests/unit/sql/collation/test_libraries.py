"""No index depends on the system's ICU. An older one gets its own library, or is neither read nor written."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from shardforge.errors import QueryError
from shardforge.sql.catalog.sharing.libraries import is_unchecked
from shardforge.sql.ddl.indexes import libraries
from shardforge.sql.session.session import Session
from shardforge.sql.types.collation import icu
from shardforge.sql.types.collation.orders import recorded, text_key
from tests.beside_writers import described
from tests.inprocess import failure, run, running_node, session_of
from tests.three_nodes import Three
from tests.unit.sql.collation.machines import NEWER, OLD, SAME_VERSION, machine, reload

LOOSE = "create collation ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false)"
ACCOUNTS = (
    LOOSE,
    "create table t (id int primary key, email text collate ci unique)",
    "insert into t select g, 'User' || g from generate_series(1, 300) g",
    "insert into t values (-1, 'Ann@example.com'), (-2, 'O''Hara')",  # the only row whose key tells the libraries apart
    "analyze t",
)
RANGES = (
    'create table t (s text collate "de-x-icu") partition by range (s)',
    "create table low partition of t for values from (minvalue) to ('m@b')",
    "create table high partition of t for values from ('m@b') to (maxvalue)",
)
FOUND = "select id from t where email = 'ann@EXAMPLE.com'"
TWICE = "insert into t values (0, 'ANN@example.com')"

needs_the_wheel = pytest.mark.skipif(icu.pinned() is None, reason="the platform has no pinned ICU")


@asynccontextmanager
async def made_by(library: icu.Library, *statements: str) -> AsyncIterator[Session]:
    """A session on a node whose tables have the keys of a system's library."""
    async with running_node() as node:
        session = session_of(node)
        with machine(library, pinned=None):
            for sql in statements:
                await run(session, sql)
        yield session


async def plan(session: Session, query: str) -> str:
    return str(await run(session, f"explain {query}"))


async def assert_index_works(session: Session) -> None:
    assert (await failure(session, TWICE)).sqlstate == "23505"
    assert await run(session, FOUND) == [(-1,)]
    assert "t_email_key" in await plan(session, FOUND)


async def assert_waits_for_reindex(session: Session, write: str) -> None:
    error = await failure(session, write)
    assert error.sqlstate == "0A000"
    assert "REINDEX" in error.hint


@needs_the_wheel
def test_the_digests_of_the_pinned_library_are_those_that_indexes_have_stored() -> None:
    assert [recorded(order) for order in ("=und-u-ks-level2", "libc:sv-SE")] == [
        "153.128..15979547266654365121=und-u-ks-level2",
        "153.128.47..623299282747053769:libc:sv-SE",
    ]


def test_a_version_without_a_digest_makes_no_key() -> None:
    """A node of 0.4.0 names the order of a remote filter so, and the keys of its constants may be another library's."""
    version = icu.rules_version(icu.preferred(), "und-u-ks-level2")
    with pytest.raises(QueryError, match="lacks"):
        text_key(f"{version}=und-u-ks-level2")("a")


@pytest.mark.interpreted
@pytest.mark.parametrize("later", [(), (SAME_VERSION,), (NEWER, OLD)])
async def test_a_new_index_does_not_notice_a_change_of_the_system(
    session: Session, later: tuple[icu.Library, ...]
) -> None:
    with machine(OLD):
        for sql in ACCOUNTS:
            await run(session, sql)
    with machine(*later):
        await reload(session, digests=True)
        await assert_index_works(session)


@pytest.mark.interpreted
@pytest.mark.parametrize("digests", [False, True])
@pytest.mark.parametrize("newest", [SAME_VERSION, NEWER])
async def test_an_older_index_gets_its_library_from_behind_a_newer_one(newest: icu.Library, digests: bool) -> None:
    async with made_by(OLD, *ACCOUNTS) as session:
        with machine(newest, OLD):
            await reload(session, digests=digests)
            await assert_index_works(session)
            assert not is_unchecked(await described(session))
            assert "t_email_key" in await plan(session, "select id from t where email > 'user98'")


@pytest.mark.interpreted
@pytest.mark.parametrize("digests", [False, True])
@pytest.mark.parametrize(("system", "how"), [((SAME_VERSION,), ""), ((NEWER,), "concurrently"), ((), "")])
async def test_an_index_whose_library_has_gone_gives_no_wrong_answer_and_reindex_pins_it(
    system: tuple[icu.Library, ...], how: str, digests: bool, caplog: pytest.LogCaptureFixture
) -> None:
    async with made_by(OLD, *ACCOUNTS) as session:
        with machine(*system):
            await reload(session, digests=digests)
            assert await run(session, FOUND) == [(-1,)]
            assert "t_email_key" not in await plan(session, FOUND)
            await assert_waits_for_reindex(session, TWICE)
            assert caplog.text.count('table "t" cannot be written on this node') == 1
            await run(session, f"reindex table {how} t")
            await assert_index_works(session)
        with machine(OLD):
            await reload(session, digests=True)
            await assert_index_works(session)


@pytest.mark.interpreted
@pytest.mark.parametrize("write", ["insert into t values (0, 'Bob@example.com')", "delete from t where id = -1"])
async def test_an_index_that_was_written_with_two_libraries_fits_neither(write: str) -> None:
    async with made_by(OLD, *ACCOUNTS) as session:
        with machine(SAME_VERSION, pinned=None), pytest.MonkeyPatch.context() as patch:
            patch.setattr(libraries, "_fits", lambda *_: asyncio.sleep(0, result=True))  # as 0.4.0 trusts the version
            await reload(session, digests=False)
            await run(session, write)
        with machine(SAME_VERSION, OLD):
            await reload(session, digests=False)
            await assert_waits_for_reindex(session, "insert into t values (1000, 'x')")


@pytest.mark.interpreted
async def test_an_older_index_decides_which_of_its_texts_are_equal_in_every_plan() -> None:
    query = "select id from (select id, email from t offset 0) s where email = 'o`hara'"
    async with made_by(OLD, *ACCOUNTS) as session:
        with machine(OLD):
            await reload(session, digests=False)
            assert await run(session, "select id from t where email = 'o`hara'") == [(-2,)]
            assert "t_email_key" not in await plan(session, query)
            assert await run(session, query) == [(-2,)]
            assert await run(session, "select 'O''Hara' collate ci = 'o`hara'") == [(False,)]
            await run(session, "reindex table t")
            assert await run(session, query) == []


@pytest.mark.interpreted
async def test_older_indexes_of_partitions_serve_changes_and_joins() -> None:
    async with made_by(
        OLD,
        *ACCOUNTS,
        "create table whole (id int, email text collate ci) partition by range (id)",
        "create table part partition of whole default",
        "create index on whole (email)",
        "insert into whole table t",
        "analyze whole",
    ) as session:
        with machine(SAME_VERSION, OLD):
            await reload(session, digests=False)
            assert await run(session, f"{TWICE} on conflict (email) do update set id = t.id returning id") == [(-1,)]
            for sql in (
                "select id from whole where email in ('ann@example.com', 'x')",
                "select w.id from t join whole w using (email) where t.id = -1",
                "delete from whole where email = 'ann@example.com' returning id",
            ):
                assert "part_email_idx" in await plan(session, sql)
                assert await run(session, sql) == [(-1,)]


@pytest.mark.interpreted
async def test_reindex_renews_the_bounds_of_a_list_that_ignores_case() -> None:
    async with made_by(
        OLD,
        *ACCOUNTS,
        "create table whole (email text collate ci) partition by list (email)",
        "create table part partition of whole for values in ('ann@example.com')",
        "create table rest partition of whole default",
        "insert into whole values ('Ann@example.com')",
    ) as session:
        with machine(NEWER):
            await reload(session, digests=True)
            assert (await failure(session, "insert into whole values ('x')")).sqlstate == "0A000"
            await run(session, "reindex table whole")
            await run(session, "insert into whole values ('ANN@example.com')")
            assert await run(session, "select count(*) from part") == [(2,)]


@pytest.mark.interpreted
async def test_a_foreign_key_compares_as_the_older_index_that_it_refers_to() -> None:
    child = "create table child (email text collate ci references t (email) on delete cascade)"
    async with made_by(OLD, *ACCOUNTS, child) as session:
        with machine(SAME_VERSION, OLD):
            await reload(session, digests=False)
            await run(session, "create index on child (email)")
            await run(session, "insert into child values ('ann@example.com'), ('o`hara'), ('user1')")
            await run(session, "delete from t where id < 0")
            assert await run(session, "table child") == [("user1",)]


@pytest.mark.interpreted
async def test_copies_and_new_partitions_of_an_older_index_are_pinned() -> None:
    async with made_by(
        OLD,
        LOOSE,
        "create table whole (id int, email text collate ci, unique (id, email)) partition by list (id)",
        "create index on whole (email)",
        "create table older (id int, email text collate ci, unique (id, email))",
        "create index on older (email)",
    ) as session:
        with machine(OLD):
            await reload(session, digests=False)
            await run(session, "create table part partition of whole for values in (1)")
            await run(session, "create table alike (like older including all)")
            await run(session, "alter table whole attach partition older for values in (2)")
            assert len((await described(session, "older")).indexes) == 3, "its own indexes are attached"
        with machine():
            await reload(session, digests=True)
            await run(session, "insert into whole values (1, 'a@b')")
            await run(session, "insert into alike values (1, 'a@b')")
            await assert_waits_for_reindex(session, "insert into whole values (2, 'a@b')")


@pytest.mark.interpreted
@pytest.mark.parametrize(
    "definition",
    [
        "create index on t (id) where name = 'o`hara'",
        "create index on t (id) where name <> 'o`hara'",
        "create index on t ((name = 'o`hara'))",
        "alter table t add exclude (id with =) where (name = 'o`hara')",
    ],
)
@pytest.mark.parametrize("name", ["O''Hara", "Ann"])
async def test_an_older_expression_is_trusted_if_it_gives_the_same_entries_today(definition: str, name: str) -> None:
    table = "create table t (id int, name text collate ci)", f"insert into t values (1, '{name}')"
    async with made_by(OLD, LOOSE, *table, definition) as session:
        with machine(OLD):
            await reload(session, digests=False)
            assert await run(session, "select count(*) from t where id = 1 and name <> 'o`hara'") == [(1,)]
            if name != "Ann":
                await assert_waits_for_reindex(session, "delete from t")
                await run(session, "reindex table t")
            await run(session, "delete from t")
            assert (await described(session)).indexes[1].computed_by == (recorded("=und-u-ks-level2"),)


@pytest.mark.interpreted
async def test_an_expression_notices_that_the_library_of_new_keys_is_another() -> None:
    table = 'create table t (s text collate "de-x-icu")', 'create unique index on t (upper(s) collate "C")'
    async with made_by(OLD, *table) as session:
        with machine(SAME_VERSION, pinned=None):
            await reload(session, digests=True)
            await assert_waits_for_reindex(session, "insert into t values ('a')")
            await run(session, "reindex table concurrently t")
            await run(session, "insert into t values ('a')")


@pytest.mark.interpreted
@pytest.mark.parametrize("digests", [False, True])
@pytest.mark.parametrize("collation", ["de-x-icu", "sv_SE"])
@pytest.mark.parametrize(
    ("key", "sqlstate"),
    [("primary key (s)", "23505"), ("unique (s) deferrable", "23505"), ("exclude (s with =)", "23P01")],
)
async def test_keys_in_the_order_of_a_language_on_a_platform_without_the_pinned_library(
    key: str, sqlstate: str, collation: str, digests: bool
) -> None:
    insert = "insert into t values ('a@b', 1)"
    table = f'create table t (s text collate "{collation}", n int, {key})', "create index on t (n)"
    async with made_by(OLD, *table, insert) as session:
        with machine(SAME_VERSION, pinned=None):
            await reload(session, digests=digests)
            assert await run(session, "select n from t where s = 'a@b'") == [(1,)]
            await assert_waits_for_reindex(session, insert)
            await run(session, "reindex table t")
            assert (await failure(session, insert)).sqlstate == sqlstate
        with machine(NEWER, SAME_VERSION):  # a restore on a platform that has it
            await reload(session, digests=digests)
            assert (await failure(session, insert)).sqlstate == sqlstate


@pytest.mark.interpreted
@pytest.mark.parametrize("digests", [False, True])
@pytest.mark.parametrize("is_installed", [False, True])
async def test_bounds_route_rows_by_their_own_library_or_after_reindex(is_installed: bool, digests: bool) -> None:
    routed = "insert into t values ('m@a'), ('m@b') returning tableoid::regclass::text"
    async with made_by(OLD, *RANGES, "insert into t values ('m@a')") as session:
        with machine(SAME_VERSION, *[OLD] * is_installed):
            await reload(session, digests=digests)
            assert await run(session, "select s from t where s = 'm@a'") == [("m@a",)]
            if not is_installed:
                await assert_waits_for_reindex(session, routed)
                await run(session, "reindex table t")
            assert await run(session, routed) == [("low",), ("high",)]


@pytest.mark.interpreted
async def test_reindex_leaves_bounds_alone_by_which_a_row_would_be_in_the_wrong_partition() -> None:
    async with made_by(OLD, *RANGES, "insert into t values ('m§a'), ('m§c')") as session:
        with machine(OLD):
            await reload(session, digests=True)
            assert (await failure(session, "reindex table t")).sqlstate == "23514"
            assert await run(session, "select s from t where s in ('m§a', 'm§c')") == [("m§a",), ("m§c",)]


@needs_the_wheel
async def test_keys_that_0_4_0_took_from_the_pinned_library_need_no_check_and_no_rewrite(session: Session) -> None:
    await run(session, 'create table t (s text collate "de-x-icu" primary key)')
    await reload(session, digests=False)
    before = await described(session)
    assert not is_unchecked(before)
    assert "Sort" not in await plan(session, "select s from t order by s limit 1")
    await run(session, "reindex table t")
    assert (await described(session)).storage_id == before.storage_id


@pytest.mark.interpreted
async def test_statements_wait_for_the_check_of_their_table_and_it_is_repeated_after_a_failure(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun, go, fits = asyncio.Queue(), asyncio.Queue(), libraries._fits

    async def held(*arguments: Any) -> bool:
        begun.put_nowait(None)
        if not await go.get():
            raise QueryError("the shard has no leader", "57P03")
        return await fits(*arguments)

    for sql in (*ACCOUNTS, "create table other (n int)", "alter system set default_transaction_read_only = on"):
        await run(session, sql)
    await run(session, "set default_transaction_read_only = off")
    await run(session, "select pg_reload_conf()")
    monkeypatch.setattr(libraries, "_fits", held)
    await reload(session, digests=False)
    await run(session, "set lock_timeout = 1")
    for succeeds in (False, True):
        await begun.get()
        await run(session, "insert into other values (1)")
        assert [(await failure(session, sql)).sqlstate for sql in (FOUND, TWICE)] == ["55P03"] * 2
        go.put_nowait(succeeds)
    await run(session, "reset lock_timeout")
    await assert_index_works(session)


async def test_every_node_waits_until_one_has_recorded_the_library(three: Three) -> None:
    sessions = [session_of(node) for node in three.nodes.values()]
    for sql in ACCOUNTS:
        await run(sessions[0], sql)
    before = await described(sessions[0])
    await reload(sessions[0], digests=False)
    await asyncio.gather(*map(assert_index_works, sessions))
    for session in sessions:
        after = await described(session)
        assert (after.indexes, after.version) == (before.indexes, before.version + 2)
