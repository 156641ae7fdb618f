"""A shared plan assumes that one bound selects a tenth of a table. It reads little if that guess is far off."""

from __future__ import annotations

import pytest

from shardforge.sql.execute.adaptive import lead, race
from shardforge.sql.session.session import Session
from tests.fixtures import session_after
from tests.inprocess import run

session = session_after(
    "CREATE TABLE brand (id int PRIMARY KEY, name text UNIQUE, founded int, country text)",
    "CREATE TABLE product (id int PRIMARY KEY, brand int, maker int, slug text, created int, note text)",
    "CREATE TABLE variant (id int PRIMARY KEY, product int)",
    "CREATE TABLE stock (id int PRIMARY KEY, variant int, quantity int)",
    "INSERT INTO brand SELECT n, 'b' || n, n, 'c' FROM generate_series(1, 500) n",
    """INSERT INTO product SELECT n, (n + 3) / 4, CASE WHEN n % 10 = 0 THEN n / 10 END, 'p' || n, n, 'n'
    FROM generate_series(1, 2000) n""",
    "INSERT INTO variant SELECT n, (n + 1) / 2 FROM generate_series(1, 4000) n",
    "INSERT INTO stock SELECT n, 2 * n, n % 5 FROM generate_series(1, 2000) n",
    "CREATE TABLE listing (slug text, created int, PRIMARY KEY (slug, created))",
    "INSERT INTO listing SELECT slug, created FROM product",
    "CREATE INDEX ON brand (founded)",
    *(f"CREATE INDEX ON product ({column})" for column in ("brand", "maker", "slug", "created")),
    "CREATE INDEX ON variant (product)",
    "CREATE INDEX ON stock (variant)",
    "ANALYZE",
    "SET shardforge.columnar = off",
    "SET shardforge.fast_paths_off = on",  # an attempt that is declined would count too
)

BRANDED = "product p JOIN brand b ON b.id = p.brand"
IN_STOCK = """SELECT id FROM product p WHERE EXISTS (SELECT FROM variant v WHERE v.product = p.id
    AND EXISTS (SELECT FROM stock s WHERE s.variant = v.id AND quantity > {})) ORDER BY id LIMIT 21"""
QUERIES = {
    "a small join that would hash a whole table": (
        f"SELECT p.id, country FROM {BRANDED} WHERE p.id < {{}} ORDER BY -p.id",
        18,
        900,
    ),
    "a small join that would begin with a wide bound": (
        """SELECT p.id FROM product p JOIN brand b ON b.id = p.maker
        WHERE (p.brand = 5 OR p.created > {}) AND founded < 480 ORDER BY -p.id""",
        1990,
        100,
    ),
    "an arm with a wide bound and a prefix": (
        f"""SELECT p.id FROM {BRANDED}
        WHERE p.id > 5 AND slug LIKE '{{}}' OR p.id > 5 AND p.brand = 24 AND founded > 5 ORDER BY -p.id""",
        "p123%",
        "%23",
    ),
    "a page that the rows do not fill": (
        "SELECT id, note FROM product WHERE created < {} ORDER BY id LIMIT 21",
        15,
        900,
    ),
    "a long page": ("SELECT id, note FROM product WHERE created > {} ORDER BY id LIMIT 200", 1995, 900),
    "a page of a join": (
        f"SELECT p.id, note FROM {BRANDED} WHERE created < {{}} ORDER BY name, p.id LIMIT 21",
        9,
        1900,
    ),
    "a page of a join on two columns that determine each other": (
        """SELECT id FROM product p WHERE EXISTS (SELECT FROM listing l WHERE l.slug = p.slug AND l.created = p.created)
        ORDER BY id LIMIT {}""",
        30,
        3000,
    ),
    "a page of nested EXISTS that most rows pass": (IN_STOCK, 0, 4),
    "the same beside a lateral join": (
        f"""SELECT id, name FROM product p LEFT JOIN LATERAL (SELECT name FROM brand WHERE id = p.brand LIMIT 5) b
        ON true WHERE {IN_STOCK.partition(" WHERE ")[2]}""",
        0,
        4,
    ),
}


@pytest.mark.parametrize(("query", "easy", "other"), QUERIES.values(), ids=QUERIES)
async def test_few_keys_are_read(session: Session, query: str, easy: object, other: object) -> None:
    await run(session, "SET shardforge.planner_off = 'rival_indexes, rival_plans, rival_joins, index_unions'")
    expected = {value: await run(session, query.format(value)) for value in (easy, other)}
    await run(session, "RESET shardforge.planner_off")
    session.take_keys_read()
    assert await run(session, query.format(easy)) == expected[easy] != []
    assert 0 < session.take_keys_read() < 150
    for value in (other, other, easy):
        assert await run(session, query.format(value)) == expected[value]


async def test_a_join_without_left_rows_reads_no_right_rows(session: Session) -> None:
    for rest in (
        "LEFT JOIN stock ON quantity = p.id WHERE",
        "LEFT JOIN stock ON quantity > p.id WHERE",
        "WHERE NOT EXISTS (SELECT FROM stock WHERE quantity = p.id) AND",
        "WHERE EXISTS (SELECT FROM stock WHERE quantity > p.id - 5) AND",
    ):
        session.take_keys_read()
        assert await run(session, f"SELECT * FROM product p {rest} brand = 999") == []
        assert session.take_keys_read() == 0
        rows = await run(session, f"SELECT * FROM product p {rest} brand = 2")
        assert sorted(row[0] for row in rows) == [5, 6, 7, 8]


async def test_a_failed_trial_is_short_and_is_not_repeated(session: Session) -> None:
    keys = []
    for _ in range(2):
        session.take_keys_read()
        assert await run(session, IN_STOCK.format(9)) == []
        keys.append(session.take_keys_read())
    assert 2000 == keys[1] < keys[0] < 2500


@pytest.mark.interpreted
@pytest.mark.parametrize(("name", "counts"), [("a page of a join", 1), ("a page that the rows do not fill", 0)])
async def test_pages_that_fill_at_once_stop_counting(
    session: Session, name: str, counts: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    counted, count = [], lead.entries_up_to
    for module in (lead, race):
        monkeypatch.setattr(module, "entries_up_to", lambda *args: counted.append(None) or count(*args))
    query = QUERIES[name][0].replace("LIMIT 21", "LIMIT 10")
    for bound in (5000, 5001, 5002):
        assert len(await run(session, query.format(bound))) == 10
    assert len(counted) == counts
