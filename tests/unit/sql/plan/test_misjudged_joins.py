"""A join whose conditions pass far more or far fewer rows than estimated reads few keys, and locks only its result."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.sql.session.session import Session
from tests.fixtures import session_after
from tests.inprocess import run, run_script

ROWS = 1000
FEW = 200
KEYS = "SELECT tup_returned FROM pg_stat_database WHERE datname = current_database()"

session = session_after(
    "CREATE TABLE product (id int PRIMARY KEY, state text, successor int)",
    "CREATE TABLE variant (id int PRIMARY KEY, product int, made int)",
    "CREATE TABLE stock (id int PRIMARY KEY, variant int, quantity int)",
    f"""INSERT INTO product SELECT n, CASE WHEN n = 7 THEN 'rare' WHEN n % 9 = 0 THEN 'old' ELSE 'new' END,
        CASE WHEN n % 20 = 0 THEN n END FROM generate_series(1, {ROWS}) n""",
    f"INSERT INTO variant SELECT n, (n + 1) / 2, n FROM generate_series(1, {2 * ROWS}) n",
    f"""INSERT INTO stock SELECT n, 2 * n, CASE WHEN n > {ROWS - 2} THEN 9 ELSE n % 5 END
        FROM generate_series(1, {ROWS}) n""",
    *(
        f"CREATE INDEX ON {on}"
        for on in ("product (successor)", "variant (product)", "variant (made)", "stock (variant)")
    ),
    "ANALYZE",
    "SET shardforge.columnar = off",
)

STOCKED = """EXISTS (SELECT FROM variant v WHERE product = p.id
    AND EXISTS (SELECT FROM stock WHERE variant = v.id AND quantity > $1))"""
PAGE = f"SELECT id FROM product p WHERE {STOCKED} ORDER BY id LIMIT 10"
NUMBERED = PAGE.replace("id FROM product", "id, row_number() OVER (ORDER BY id) FROM product")
IN_STOCK = [n for n in range(1, ROWS + 1) if n % 5]


async def ids_and_keys(session: Session, query: str, *values: object) -> tuple[list[int], int]:
    [[before]] = await run(session, KEYS)
    rows = await run(session, query, values)
    [[after]] = await run(session, KEYS)
    return [row[0] for row in rows], after - before


async def test_a_page_below_a_window_or_a_lock_tries_the_walk(session: Session) -> None:
    ranked = f"SELECT id FROM ({NUMBERED.removesuffix('ORDER BY id LIMIT 10')}) q WHERE row_number <= 10"
    for query in NUMBERED, ranked, f"{PAGE} FOR UPDATE", f"{PAGE} FOR SHARE SKIP LOCKED":
        ids, keys = await ids_and_keys(session, query, 0)
        assert ids == IN_STOCK[:10], query
        assert keys < FEW, query
        ids, keys = await ids_and_keys(session, query, 8)
        assert ids == [ROWS - 1, ROWS], query
        assert keys < 2.5 * ROWS, query


async def test_the_winner_goes_on_past_locked_rows_and_locks_only_the_page(session: Session, other: Session) -> None:
    free = "SELECT id FROM product ORDER BY id FOR UPDATE SKIP LOCKED"
    for least, held, expected in (0, 300, [n for n in IN_STOCK if n > 300][:10]), (8, ROWS - 1, [ROWS]):
        await run_script(other, f"BEGIN; SELECT FROM product WHERE id <= {held} FOR UPDATE")
        await run(session, "BEGIN")
        assert (await ids_and_keys(session, f"{PAGE} FOR UPDATE SKIP LOCKED", least))[0] == expected
        await run(other, "ROLLBACK")
        assert sorted(set(range(1, ROWS + 1)) - {n for (n,) in await run(other, free)}) == expected
        await run(session, "ROLLBACK")


async def test_an_index_on_an_open_ended_range_does_not_prevent_the_trial(session: Session) -> None:
    await run_script(session, "CREATE INDEX ON stock (quantity, variant); ANALYZE stock")
    for least, expected in (8, [ROWS - 1, ROWS]), (0, IN_STOCK[:10]):
        ids, keys = await ids_and_keys(session, PAGE, least)
        assert ids == expected, least
        assert keys < FEW / 2, least


async def test_a_narrow_range_leads_despite_a_subquery_under_or(session: Session) -> None:
    either = "(state = 'rare' OR EXISTS (SELECT FROM product WHERE successor = p.id))"
    query = f"SELECT id FROM product p WHERE {either} AND id < $2 AND {STOCKED}"
    ids, keys = await ids_and_keys(session, query, 0, 9)
    assert ids == [7]
    assert keys < FEW


async def test_a_sort_is_not_abandoned_for_the_rows_that_it_must_read(session: Session) -> None:
    query = "SELECT v.id FROM variant v JOIN product p ON p.id = v.product WHERE state = $1 ORDER BY made LIMIT 10"
    ids, keys = await ids_and_keys(session, query, "rare")
    assert ids == [13, 14]
    assert keys < 4.5 * ROWS


async def test_a_hash_table_skips_null_keys(session: Session) -> None:
    query = (
        "SELECT s.id FROM stock s {} product p ON p.successor = s.id AND p.state <> 'old' WHERE s.id > $1 ORDER BY 1"
    )
    ids, keys = await ids_and_keys(session, query.format("JOIN"), 500)
    assert ids == [n for n in range(520, ROWS + 1, 20) if n % 9]
    assert keys < 1.2 * ROWS
    ids, keys = await ids_and_keys(session, query.format("LEFT JOIN").replace("s.id FROM", "p.id FROM"), 500)
    assert (len(ids), ids.count(None)) == (500, 478)
    assert keys < 1.2 * ROWS


async def test_a_search_leads_if_it_is_only_somewhat_cheaper_for_ten_rows(session: Session) -> None:
    await run_script(
        session,
        f"""CREATE TABLE review (id int PRIMARY KEY, product int, author int, title text);
            INSERT INTO review SELECT n, n / 4, n / 4, 'w' || n FROM generate_series(1, {4 * ROWS}) n;
            CREATE INDEX ON review (product); CREATE INDEX ON review (author);
            CREATE INDEX ON review USING gin (to_tsvector('simple', title)); ANALYZE review""",
    )
    query = """SELECT r.id FROM review r JOIN product p ON p.id = r.product
        WHERE to_tsvector('simple', title) @@ plainto_tsquery('simple', $1) AND state = 'rare'
        OR author = $2 AND p.id = $3"""
    ids, keys = await ids_and_keys(session, query, "w29", 26, 28)
    assert ids == [29]
    assert keys < FEW


async def test_a_join_does_not_start_from_a_common_value(session: Session) -> None:
    await run_script(
        session,
        f"""CREATE TABLE offer (id int PRIMARY KEY, seller int, region varchar);
            CREATE TABLE alert (id int PRIMARY KEY, offer int, state text);
            INSERT INTO offer SELECT n, s, 'r' || s FROM generate_series(1, {12 * ROWS}) n,
                LATERAL (SELECT CASE WHEN n % 2 = 1 THEN 1 ELSE n END) q (s);
            INSERT INTO alert SELECT n, n * 5, CASE WHEN n % 25 = 0 THEN 'open' ELSE 's' || n % 10 END
                FROM generate_series(1, {2 * ROWS}) n;
            CREATE INDEX ON offer (seller); CREATE INDEX ON offer (region); CREATE INDEX ON alert (offer);
            ANALYZE offer, alert""",
    )
    joined = "SELECT a.id FROM alert a JOIN offer o ON o.id = a.offer WHERE state = 'open' AND {} ORDER BY a.id + 0"
    for condition, common, rare in (
        ("seller = $1", 1, 250),
        ("$1 = region", "r1", "r250"),
        ("seller IN ($1, -1)", 1, 250),
        ("region IN ($1, 'none')", "r1", "r250"),
    ):
        for value, expected, most in (common, range(25, 2 * ROWS, 50), 2.2 * ROWS), (rare, [50], FEW), (None, [], FEW):
            ids, keys = await ids_and_keys(session, joined.format(condition), value)
            assert ids == list(expected), (condition, value)
            assert keys < most, (condition, value)


async def test_a_subquery_in_all_arms_of_an_or_is_tested_before_the_join(session: Session) -> None:
    absent = "NOT EXISTS (SELECT 1 FROM stock s WHERE s.id = p.id AND s.variant > {} AND s.id NOT IN (-1, -2) LIMIT 1)"
    query = """SELECT v.id FROM product p LEFT JOIN variant v ON v.product = p.id
        WHERE p.id <= 300 AND ({} AND p.state = 'rare' OR {} AND v.made <> 13) ORDER BY 1"""
    for first, second, values in (14, 14, ()), ("$1", "$1", (14,)), ("$1", "$2", (14, 14)):
        ids, keys = await ids_and_keys(session, query.format(absent.format(first), absent.format(second)), *values)
        assert ids == [*range(1, 15)]
        assert keys < 2 * ROWS, first
    for first, second, expected in (14, 4, [1, 2, 3, 4, 13, 14]), (4, 14, [*range(1, 13), 14]):
        assert (await ids_and_keys(session, query.format(absent.format(first), absent.format(second))))[0] == expected
        both = query.format(absent.format("$1"), absent.format("$2"))
        assert (await ids_and_keys(session, both, first, second))[0] == expected


@pytest.mark.parametrize("by_cursor", [False, True])
async def test_a_retry_picks_the_same_rows_among_ties(session: Session, other: Session, by_cursor: bool) -> None:
    await run_script(
        session,
        f"""CREATE TABLE job (id int PRIMARY KEY, rank int, note text);
            CREATE TABLE tag (id int PRIMARY KEY, job int, name int);
            INSERT INTO job SELECT n, n / 400 FROM generate_series(1, {4 * ROWS}) n;
            INSERT INTO tag SELECT -n, n, CASE WHEN n BETWEEN 101 AND 108 THEN 9 ELSE n % 2 END
                FROM generate_series(1, {4 * ROWS}) n;
            CREATE INDEX ON job (rank); CREATE INDEX ON tag (job); CREATE INDEX ON tag (name); ANALYZE job, tag""",
    )
    page = "SELECT j.id FROM job j JOIN tag t ON t.job = j.id WHERE name = $1 ORDER BY rank LIMIT 3 FOR UPDATE OF j"

    async def locked(name: int) -> list[int]:
        await run(session, "BEGIN")
        if by_cursor:
            await run(session, f"DECLARE c CURSOR FOR {page}", (name,))
        rows = await (run(session, "FETCH ALL FROM c") if by_cursor else run(session, page, (name,)))
        return sorted(n for (n,) in rows)

    await locked(0)  # a page that fills at once, so that the next execution starts with the walk
    await run(session, "COMMIT")
    await run_script(other, "BEGIN; UPDATE job SET note = 'changed' WHERE id = 103")
    waiting = asyncio.ensure_future(locked(9))
    while not (await run(other, "SELECT count(*) FROM pg_locks WHERE NOT granted"))[0][0]:
        assert not (await asyncio.wait([waiting], timeout=0.01))[0], "the page includes the changed row"
    await run(other, "COMMIT")
    returned = await waiting
    free = await run(other, "SELECT id FROM job WHERE id BETWEEN 101 AND 108 FOR UPDATE SKIP LOCKED")
    assert sorted(set(range(101, 109)) - {n for (n,) in free}) == returned


async def test_a_join_does_not_hash_a_common_value(session: Session) -> None:
    await run_script(
        session,
        f"""CREATE TABLE offer (id int PRIMARY KEY, seller int);
            CREATE TABLE basket (id int PRIMARY KEY, state text, made int);
            CREATE TABLE line (id int PRIMARY KEY, basket int, offer int);
            INSERT INTO offer SELECT n, CASE WHEN n % 25 < 9 THEN 1 ELSE 2 + n % 59 END
                FROM generate_series(1, {10 * ROWS}) n;
            INSERT INTO basket SELECT n, 's' || n % 3, n FROM generate_series(1, {3 * ROWS}) n;
            INSERT INTO line SELECT n, n, 3 * n FROM generate_series(1, {3 * ROWS}) n;
            CREATE INDEX ON offer (seller); CREATE INDEX ON line (basket); CREATE INDEX ON line (offer);
            ANALYZE offer, basket, line""",
    )
    query = """SELECT b.id FROM basket b JOIN line l ON l.basket = b.id JOIN offer o ON o.id = l.offer
        WHERE seller = $1 AND state = $2 AND made > $3"""
    ids, keys = await ids_and_keys(session, query, 1, "s0", 2970)
    assert sorted(ids) == [n for n in range(2973, 3001, 3) if 3 * n % 25 < 9]
    assert keys < 3.5 * ROWS
