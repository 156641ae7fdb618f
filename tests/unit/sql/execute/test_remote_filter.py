"""Remote filters by example.

Which conditions travel, what becomes of values, whose rows pass, and where a page ends.
"""

from __future__ import annotations

import asyncio

import pytest

from shardforge.adapters.clock import SystemClock
from shardforge.config import Config
from shardforge.ids import Timestamp
from shardforge.shard.calls.reads import ScanSpans
from shardforge.shard.leader import reads
from shardforge.shard.leader.reads import RemoteFilters
from shardforge.sql.execute.remote_filter import terms
from shardforge.sql.execute.remote_filter.pushable import PUSHABLE, is_pushable, is_quick_pattern
from shardforge.sql.execute.remote_filter.reading import read_remote_filter
from shardforge.sql.functions.registry import implementation
from shardforge.sql.pgdata import procs
from shardforge.storage import mvcc
from shardforge.txn.coordinator import Isolation
from shardforge.txn.remote_filter import RemoteFilter
from tests.inline import Inline
from tests.inprocess import run, running_node, session_of
from tests.remote_filters import Scan
from tests.stores import open_store

TABLE = "CREATE TABLE t (id int PRIMARY KEY, a int, s text, d date, ts timestamptz, j json, ai int[])"

ACTUAL = {2277: 1007, 2283: 23, 5078: 1007}
"""Polymorphic types, and some to stand for them: anyarray, anyelement, anycompatiblearray."""


def test_what_is_on_the_list_is_immutable_and_needs_nothing_else() -> None:
    listed = [proc for proc in procs() if is_pushable(proc.oid)]
    assert len(listed) > 400
    assert {proc.prosrc for proc in listed} <= PUSHABLE
    for proc in listed:
        assert proc.provolatile == "i", proc
        types = tuple([ACTUAL.get(oid, oid) for oid in proc.proargtypes])
        found = implementation(proc, types, ACTUAL.get(proc.prorettype, proc.prorettype))
        assert found is not None, proc
        assert not found.needs_context, proc


@pytest.mark.parametrize(
    ("pattern", "quick"),
    [
        ("a%", True),
        ("%a_b%", True),
        ("", True),
        ("%", True),
        ("a\\%b%", True),
        ("a%b", False),
        ("%a%b%", False),
        ("%a\\\\%b", False),
        (b"%a", True),
        (b"a%b", False),
    ],
)
def test_a_pattern_that_may_take_long_stays(pattern: str | bytes, quick: bool) -> None:
    assert is_quick_pattern(pattern) is quick


WHOLE = [
    "a = 5",
    "a = 2 + 3",
    "a + 1 > abs(a)",
    "s LIKE 'x%'",
    "s IS NULL OR NOT a = 1",
    "a IN (1, 2, 3)",
    "a = ANY('{1,2}')",
    "a BETWEEN 1 AND 2",
    "(a, s) > (1, 'x')",
    "coalesce(a, 0) = 0",
    "a IS DISTINCT FROM 1",
    "(a = 1) IS NOT TRUE",
    "d > current_date",
    "ts < now()",
    "ts > '2024-01-01'",
    "s = current_setting('server_version')",
    "ai && '{1}'",
    "a = 1 AND s = 'x' AND d IS NULL",
    "j ->> 'k' = 'v'",
    "a / 0 = 1 OR a = 2",
]
NOTHING = [
    "s ~ 'x'",
    "s LIKE 'a%b'",
    "s LIKE s",
    "a = 1 / 0",
    "a::text = '5'",
    "ts::date = '2024-01-01'",
    "random() < 0.5",
    "a = random()",
    "repeat(s, 3) = 'xxx'",
    "CASE a WHEN 1 THEN a > 0 END",
    "tableoid = 7",
    "s ~ 'x' AND a = 1",
    "s LIKE ANY (ARRAY['x%', 'y%'])",
]


def term_kinds(remote_filter: bytes) -> list[str]:
    return [type(term).__name__ for term in terms.decode(remote_filter).terms]


async def _choices() -> None:
    async with running_node() as node:
        session = session_of(node)
        await run(session, TABLE)
        for condition in WHOLE:
            scan = Scan(session, f"SELECT id FROM t WHERE {condition}")
            assert scan.remote_filter(), condition
        for condition in NOTHING:
            scan = Scan(session, f"SELECT id FROM t WHERE {condition}")
            assert scan.node.condition is not None, condition
            assert not scan.remote_filter(), condition
        first = Scan(session, "SELECT id FROM t WHERE a = 1 AND s ~ 'x' AND a <> 2").remote_filter()
        assert first == Scan(session, "SELECT id FROM t WHERE a = 1").remote_filter(), "up to what cannot be"
        across = "SELECT id FROM t, generate_series(1, 2) g WHERE abs(a) + a > 0 AND (s {} 'x' AND g = 1 OR a = 2)"
        assert term_kinds(Scan(session, across.format("LIKE")).remote_filter()).count("Logic") == 2, "a copied OR too"
        skipped = Scan(session, across.format("~")).remote_filter()
        assert skipped == Scan(session, "SELECT id FROM t WHERE abs(a) + a > 0").remote_filter(), "or past it"
        given = Scan(session, "SELECT id FROM t WHERE a = $1 AND s = $2", (5, "x")).remote_filter()
        assert given == Scan(session, "SELECT id FROM t WHERE a = 5 AND s = 'x'").remote_filter()
        listed = Scan(session, "SELECT id FROM t WHERE a = ANY($1::int[])", (None,))
        assert term_kinds(listed.remote_filter()) == ["Column", "Value", "AnyOf"], "no list: NULL"
        many = ", ".join(map(str, range(5_000)))
        assert not Scan(session, f"SELECT id FROM t WHERE a IN ({many})").remote_filter(), "too many"
        deep = "".join(["NOT (" * 80, "a = 1 IS TRUE", ")" * 80])
        assert not Scan(session, f"SELECT id FROM t WHERE {deep} IS NULL").remote_filter(), "too deep"
        long = "x" * terms.REMOTE_FILTER_BYTES_MAX
        assert not Scan(session, "SELECT id FROM t WHERE s = $1", (long,)).remote_filter(), "too large"
        unheard = Scan(session, "SELECT id FROM t WHERE s = $1", ("\ud800",))
        assert not unheard.remote_filter(), "half a surrogate pair is not stored"


def test_which_conditions_travel() -> None:
    asyncio.run(_choices())


async def _colocated() -> None:
    async with running_node() as node:
        session = session_of(node)
        for name in ("orders", "items"):
            columns = "(tenant int, id int, PRIMARY KEY (tenant, id))"
            await run(session, f"CREATE TABLE {name} {columns} WITH (shard_key = 'tenant')")
            await run(session, f"INSERT INTO {name} SELECT g / 10, g FROM generate_series(1, 40) g")
        scan = Scan(session, "SELECT id FROM items")
        place = scan.operator.access.space.place()
        assert place is not None, "tables share its span"
        remote_filter = scan.operator.remote_filter(scan.run)
        assert remote_filter is not None, "for what is not the table's"
        passes = read_remote_filter(remote_filter.data)
        transaction = session.instance.store.coordinator.begin(Isolation.READ_COMMITTED)
        kept = [
            key
            async for chunk in transaction.scan(*scan.operator.access.space.whole()[0])
            for key, value in chunk
            if passes(key, value)
        ]
        await transaction.rollback()
        assert len(kept) == 40


def test_rows_of_tables_that_share_a_span_are_told_apart() -> None:
    asyncio.run(_colocated())


# ---- a page ----------------------------------------------------------------------------------------

ROWS = 10_000
SPANS = [(b"h000000", b"h004000"), (b"h004000", b"i")]


async def pages(remote_filters: RemoteFilters, *, reverse: bool, rows_max: int = 4_096) -> list[list[bytes]]:
    """The keys in each answer of a leader whose rows have the numbers 0 to 999 over and over."""
    store = await open_store(None, Config(), SystemClock(), Inline())
    shard, store.services.leaders.sql.remote_filters = store.router.shard_of(b"h"), remote_filters
    shard.leader.engine.write([mvcc.put_version(b"h%06d" % n, 5, b"%d" % (n % 1000)) for n in range(ROWS)])
    found, rest = [], list(reversed(SPANS) if reverse else SPANS)
    while rest:
        page = await shard.ask(ScanSpans(rest, Timestamp(9), reverse, ROWS, rows_max, b"remote filter"))
        found.append([key for rows, _ in page.parts for key, _ in rows])
        for place, (_, reached) in enumerate(page.parts):
            rest[place] = (rest[place][0], reached) if reverse else (reached, rest[place][1])
        rest = [(start, end) for start, end in rest if start < end]
    await store.close()
    return found


@pytest.mark.parametrize("reverse", [False, True])
def test_a_page_ends_with_what_is_read_for_it(reverse: bool) -> None:
    read: list[bytes] = []

    def rare(key: bytes, value: bytes) -> bool:
        read.append(key)
        return value == b"7"

    found = asyncio.run(pages(lambda _: rare, reverse=reverse))
    rows = [key for page in found for key in page]
    expected = [b"h%06d" % n for n in range(7, ROWS, 1000)]
    assert rows == (expected[::-1] if reverse else expected)
    assert len(read) == ROWS, "each once"
    assert len(found) == -(-ROWS // reads.SIFTED_ROWS_MAX)
    assert not asyncio.run(pages(lambda _: lambda key, value: False, reverse=reverse))[0]


def test_only_rows_that_pass_count() -> None:
    found = asyncio.run(pages(lambda _: lambda key, value: value == b"7", reverse=False, rows_max=2))
    assert sum(len(page) for page in found) == ROWS // 1000
    assert max(len(page) for page in found) == 2


@pytest.mark.interpreted
def test_bytes_of_rows_that_do_not_pass_end_a_page_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reads, "SIFTED_BYTES_MAX", 1_000)
    found = asyncio.run(pages(lambda _: lambda key, value: False, reverse=False, rows_max=1))
    assert ROWS * 8 // 1_000 < len(found) < ROWS * 10 // 1_000 + 2


def test_where_a_remote_filter_cannot_be_read_all_rows_are_sent() -> None:
    found = asyncio.run(pages(read_remote_filter, reverse=False))
    assert sum(len(page) for page in found) == ROWS


def test_a_remote_filter_is_made_once_and_only_if_it_is_asked_for() -> None:
    made: list[bytes] = []

    def make() -> bytes:
        made.append(b"x")
        return b"x"

    remote_filter = RemoteFilter(make)
    assert not made
    assert remote_filter.data == remote_filter.data == b"x"
    assert made == [b"x"]
