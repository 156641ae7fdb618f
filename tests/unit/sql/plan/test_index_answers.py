"""Over random values, an index gives the rows that a scan of the table gives."""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Sequence
from functools import partial
from ipaddress import IPv4Address, IPv6Address
from itertools import cycle, product

import pytest

from shardforge.sql.plan.accesses import Access
from shardforge.sql.plan.paths.indexes import Path
from shardforge.sql.session.session import Session
from tests.inprocess import answer, run, run_script, running_node, session_of

LAYOUTS = ("sharding = 'range'", "sharding = 'hash'", "shard_key = 'tenant'")
BOUNDS = {
    "int4": [-(2**31), -70_000, -9, -1, 0, 1, 2, 8, 9, 10, 64, 65, 73, 600, 2**30, 2**31 - 2],
    "int8": [-(2**63), 1 - 2**63, -(2**60), -8, 0, 1, 8, 9, 255, 256, 2**60, 2**60 + 1, 2**63 - 2],
    "num": "-Infinity -1e50 -8 -0.00001 0 0.0 1e-50 1 1.00 8.999 9 1e50 1.00000000000000000001e50 Infinity NaN".split(),
    "float": "-Infinity -1e308 -8 -1e-300 0 0.1 0.225 1 1.1 9 1e17 1.0000000000000002e17 1e308 Infinity NaN".split(),
    "date": "-infinity 0001-01-01 1999-12-31 2000-01-01 2000-01-02 2000-01-09 2001-01-01 9999-12-31 infinity".split(),
    "ts": "-infinity 1900-01-01 2000-01-01 2000-01-01T00:00:00.032768 2000-01-01T01:00 2020-01-01 infinity".split(),
    "text": ['""', "A", "a", "aa", "ab", "b", "zz"],
}
OF_RANGES = ("&&", "@>", "<@", "-|-", "<<", ">>", "&<", "&>")


def network(rng: random.Random) -> str:
    width, kind = rng.choice([(32, IPv4Address), (128, IPv6Address)])
    bits = rng.choice([0, 2**width - 1, 10 << width - 8]) ^ rng.choice([0, 1, 255, 256, 1 << rng.randrange(width)])
    return f"{kind(bits)}/{rng.choice([0, 8, 9, width - 8, width - 1, width, rng.randrange(width)])}"


def a_range(rng: random.Random, kind: str) -> str:
    if rng.random() < 0.08:
        return "empty"
    bounds = BOUNDS[kind]
    first = rng.randrange(len(bounds))
    last = min(first + rng.choice([0, 1, 1, 2, 5, 20]), len(bounds) - 1)
    lower, upper = ("" if rng.random() < 0.12 else bounds[place] for place in (first, last))
    return f"{rng.choice('[(')}{lower},{upper}{rng.choice('])')}"


def a_multirange(rng: random.Random, kind: str) -> str:
    return "{" + ",".join(a_range(rng, kind) for _ in range(rng.randrange(4))) + "}"


def values(rng: random.Random, count: int, *makers: Callable[[], object]) -> str:
    def literal(make: Callable[[], object]) -> str:
        return "NULL" if rng.random() < 0.05 else f"'{make()}'"

    return ", ".join(f"({n}, {n % 2}, {', '.join(map(literal, makers))})" for n in range(count))


def _is_tried(access: Access) -> bool:
    return bool(access.region or access.searches or access.low or access.high)


@pytest.fixture(autouse=True)
def any_index_wins(monkeypatch: pytest.MonkeyPatch) -> None:
    """The tables are so small that a scan would cost less."""
    cost = Path.cost

    def biased(path: Path, *, fetches: bool = True) -> float:
        return cost(path, fetches=fetches) * (1 if _is_tried(path.access) else 1e6)

    monkeypatch.setattr(Path, "cost", biased)


async def compare(session: Session, index: str, conditions: Sequence[str]) -> None:
    """Look for the partners in `t` of each row of `probe`, before and after the index is made."""
    forms = (
        "SELECT p.id, t.id FROM probe p LEFT JOIN t ON t.tenant = 1 AND {}",
        "SELECT p.id, unnest(ARRAY(SELECT id FROM t WHERE t.tenant = p.tenant AND {})) FROM probe p",
    )
    queries = [form.format(condition) for form, condition in zip(cycle(forms), conditions)]
    expected = [sorted(await run(session, query), key=str) for query in queries]
    await run(session, f"CREATE INDEX tried ON t USING {index}")
    scans = "SELECT idx_scan FROM pg_stat_user_indexes WHERE indexrelname = 'tried'"
    before = await run(session, scans)
    for query, rows in zip(queries, expected, strict=True):
        assert any(partner is not None for _, partner in rows), query
        assert sorted(await run(session, query), key=str) == rows, query
        before, earlier = await run(session, scans), before
        assert before > earlier, query


def cases(*choices: Sequence[str], quick: Sequence[tuple[str, ...]]) -> list[object]:
    return [pytest.param(*case, marks=() if case in quick else pytest.mark.slow) for case in product(*choices)]


NETWORK_INDEXES = ("gist (tenant, v inet_ops)", "btree (tenant, v DESC)", "btree (tenant, v, id)")
QUICK_NETWORKS = [("inet", NETWORK_INDEXES[0], LAYOUTS[1]), ("cidr", NETWORK_INDEXES[1], LAYOUTS[1])]


@pytest.mark.parametrize(
    ("kind", "index", "layout"), cases(("inet", "cidr"), NETWORK_INDEXES, LAYOUTS, quick=QUICK_NETWORKS)
)
async def test_networks(kind: str, index: str, layout: str) -> None:
    rng = random.Random(kind + index + layout)
    async with running_node() as node:
        session = session_of(node)
        await run_script(
            session,
            f"""CREATE EXTENSION btree_gist; CREATE TABLE t (id int, tenant int, v inet) WITH ({layout});
            CREATE TABLE probe (id int, tenant int, v inet, w inet);
            INSERT INTO t VALUES {values(rng, 100, lambda: network(rng))}; ALTER TABLE t ALTER v TYPE {kind};
            INSERT INTO probe VALUES {values(rng, 12, lambda: network(rng), lambda: network(rng))}""",
        )
        forms = ("t.v {} p.v", "p.v {} t.v", "t.v {} ANY (ARRAY[p.v, p.w])")
        await compare(
            session, index, [form.format(sign) for form in forms for sign in ("<<", "<<=", ">>", ">>=", "&&")]
        )


COLUMNS = ("range gist", "multirange gist", "range btree")
QUICK_RANGES = [("num", COLUMNS[0], LAYOUTS[1]), ("ts", COLUMNS[1], LAYOUTS[2])]


@pytest.mark.parametrize(("kind", "column", "layout"), cases(list(BOUNDS), COLUMNS, LAYOUTS, quick=QUICK_RANGES))
async def test_ranges(kind: str, column: str, layout: str) -> None:
    rng, (form, method) = random.Random(kind + column + layout), column.split()
    element = {"num": "numeric", "ts": "timestamp"}.get(kind, kind)
    makers = {
        "range": lambda: a_range(rng, kind),
        "multirange": lambda: a_multirange(rng, kind),
        "element": lambda: rng.choice(BOUNDS[kind]),
    }
    async with running_node() as node:
        session = session_of(node)
        await run_script(
            session,
            f"""CREATE EXTENSION btree_gist;
            CREATE TYPE floatrange AS RANGE (subtype = float8); CREATE TYPE textrange AS RANGE (subtype = text);
            CREATE TABLE t (id int, tenant int, v {kind}{form}) WITH ({layout});
            CREATE TABLE probe (id int, tenant int, r {kind}range, m {kind}multirange, e {element});
            INSERT INTO t VALUES {values(rng, 80, makers[form])};
            INSERT INTO probe VALUES {values(rng, 24, *makers.values())}""",
        )
        conditions = [form.format(sign) for form in ("t.v {} p.r", "p.m {} t.v") for sign in OF_RANGES]
        conditions += ["t.v @> p.e", "p.e <@ t.v", "t.v && ANY (ARRAY[p.r, range_merge(p.m)])"]
        await compare(session, f"{method} (tenant, v{' DESC' * (method == 'btree')})", conditions)


@pytest.mark.parametrize(("kind", "layout"), cases(list(BOUNDS), LAYOUTS, quick=[("date", LAYOUTS[0])]))
async def test_an_exclusion_constraint_refuses_just_the_ranges_that_overlap(kind: str, layout: str) -> None:
    rng = random.Random(kind + layout)
    async with running_node() as node:
        session = session_of(node)
        await run_script(
            session,
            f"""CREATE EXTENSION btree_gist; SET shardforge.planner_off = 'index_scans';
            CREATE TYPE floatrange AS RANGE (subtype = float8); CREATE TYPE textrange AS RANGE (subtype = text);
            CREATE TABLE t (tenant int, v {kind}range, EXCLUDE USING gist (tenant WITH =, v WITH &&))
                WITH ({layout})""",
        )
        for _ in range(60):
            tenant, value = rng.randrange(3), f"'{a_range(rng, kind)}'::{kind}range"
            meeting = f"FROM t WHERE tenant = {tenant} AND v && {value}"
            expected = "23P01" if await run(session, f"SELECT {meeting}") else []
            assert await answer(session, f"INSERT INTO t VALUES ({tenant}, {value})") == expected, value
            if rng.random() < 0.3:
                await run(session, f"DELETE {meeting}")


async def test_a_comparison_of_rows_does_not_take_classes_of_widths_for_the_order_of_ranges(session: Session) -> None:
    await run_script(
        session,
        """CREATE EXTENSION btree_gist; CREATE TABLE t (room int, during int4range);
        INSERT INTO t VALUES (1, '[0,900)'), (1, '[7,8)'); INSERT INTO t SELECT n, 'empty' FROM generate_series(2, 9) n;
        CREATE INDEX ON t USING gist (room, during)""",
    )
    for sign, found in ((">", 7), ("<", 0)):
        query = f"SELECT lower(during) FROM t WHERE (room, during) {sign} (1, int4range(5, 20)) AND room + 0 = 1"
        assert "Index Scan" in str(await run(session, f"EXPLAIN {query}"))
        assert await run(session, query) == [(found,)]


SCALAR_TYPES = {
    **{name: BOUNDS[kind] for name, kind in (("int8", "int8"), ("float8", "float"), ("timestamp", "ts"))},
    "inet": ["0.0.0.0/0", "0.0.0.0", "10.0.0.0/8", "10.0.0.1/8", "10.0.0.1", "::", "::/0", "ffff::1"],
    "interval": ["-1 year", "0", "24 hours", "1 day", "30 days", "1 month", "1 month 1 second"],
    "name": ["", "A", "a", "aa", "é", "z" * 63],
    # A key of over 128 bytes is cut.
    "text": ["", "b", *("a" * n + end for n in (124, 125, 126, 127, 128, 300) for end in ("", "b"))],
    "bpchar": ["", " ", "a", "a ", "a" * 200, "a" * 200 + " ", "a" * 200 + "b", "b"],
    "bytea": ["\\x" + byte * n for byte in ("00", "ff") for n in (0, 1, 62, 63, 64, 125, 126, 127, 200, 201)],
    "varbit": [bit * n for bit in "01" for n in (0, 1, 125, 126, 127, 128, 2000, 2001)],
    "numeric": ["NaN", "0", "1.0", "1", *(f"{sign}1.{'1' * 300}{last}" for sign in "+-" for last in "0123")],
}


@pytest.mark.parametrize(("kind", "layout"), cases(list(SCALAR_TYPES), LAYOUTS, quick=[("text", LAYOUTS[1])]))
async def test_comparisons_under_btree_gin(session: Session, kind: str, layout: str) -> None:
    rng = random.Random(kind + layout)
    make = partial(rng.choice, SCALAR_TYPES[kind])
    await run_script(
        session,
        f"""CREATE EXTENSION btree_gin; CREATE TABLE t (id int, tenant int, v {kind}) WITH ({layout});
        CREATE TABLE probe (id int, tenant int, v {kind}, w {kind});
        INSERT INTO t VALUES {values(rng, 40, make)}; INSERT INTO probe VALUES {values(rng, 16, make, make)}""",
    )
    conditions = [form.format(sign) for form in ("t.v {} p.v", "p.v {} t.v") for sign in ("<", "<=", ">", ">=")]
    await compare(session, "gin (id, v)", [*conditions, "t.v BETWEEN p.v AND p.w", "t.v > p.v AND t.v >= p.w"])


def document(rng: random.Random, depth: int = 3) -> object:
    kind = rng.randrange(4) if depth else 0
    if kind == 1:
        return [document(rng, depth - 1) for _ in range(rng.randrange(3))]
    return {key: document(rng, depth - 1) for key in rng.sample("ab", kind - 1)} if kind else rng.choice(SCALARS)


SCALARS = [1, 1.0, 0, "a", "x", True, None]


def json_path(rng: random.Random, base: str, depth: int) -> str:
    steps = [".a", ".a", ".b", "[*]", "[0]", ".*", ".**", ".size()", ".keyvalue().key", None][: 9 + bool(depth)]
    chosen = rng.choices(steps, k=rng.randrange(3))
    return base + "".join(step or f" ? ({predicate(rng, rng.choice('@@@$'), depth - 1)})" for step in chosen)


def predicate(rng: random.Random, base: str, depth: int = 2) -> str:
    forms = ["{0} == {1}", "{1} == {0}", "{0} != {1}", "exists({0})"]
    if depth and rng.random() < 0.4:
        form = rng.choice(["({}) && ({})", "({}) || ({})", "!({})"])
        return form.format(predicate(rng, base, depth - 1), predicate(rng, base, depth - 1))
    return rng.choice(forms).format(json_path(rng, base, depth), json.dumps(rng.choice(SCALARS)))


@pytest.mark.parametrize("operator_class", ["jsonb_ops", "jsonb_path_ops"])
async def test_json_paths(operator_class: str) -> None:
    rng = random.Random(operator_class)
    makers = (
        lambda: rng.choice(["", "strict "]) + predicate(rng, "$"),
        lambda: rng.choice([f"{json_path(rng, '$', 1)} ? ({predicate(rng, '@')})", predicate(rng, "$")]),
    )
    async with running_node() as node:
        session = session_of(node)
        await run_script(
            session,
            f"""CREATE TABLE t (id int, tenant int, v jsonb);
            CREATE TABLE probe (id int, tenant int, a jsonpath, b jsonpath);
            INSERT INTO t VALUES {values(rng, 50, lambda: json.dumps(document(rng)))};
            INSERT INTO probe VALUES {values(rng, 80, *makers)}""",
        )
        await compare(session, f"gin (v {operator_class})", ["t.v @@ p.a", "t.v @? p.b"])


async def test_the_prefixes_of_regular_expressions(session: Session) -> None:
    rng = random.Random(2)
    parts = [*"aab.|$", "b*", "b+", "b?", "b{0}", r"\.", r"\.?", r"\w", "[ab]", "(a)?", "b(?#)*", "a" * 254]
    texts = values(rng, 40, lambda: "".join(rng.choices([*"aab.", "a" * 254], k=rng.randrange(4))))
    await run_script(session, f"CREATE TABLE t (id int, tenant int, v text); INSERT INTO t VALUES {texts}")
    await run(session, "CREATE INDEX ON t (v text_pattern_ops)")
    for _ in range(200):
        pattern = rng.choice(["^", "^", "^a", ""]) + "".join(rng.choices(parts, k=rng.randrange(4)))
        found = await run(session, f"SELECT id FROM t WHERE v ~ '{pattern}' ORDER BY id + 0")
        assert found == await run(session, f"SELECT id FROM t WHERE v || '' ~ '{pattern}' ORDER BY id + 0"), pattern


async def test_regular_expressions() -> None:
    rng = random.Random(1)
    words = ["abc", "ABC", "abbc", "ac", " ", ".", "|", "É", "é", "i", "İ"]
    parts = [*words, "b*", "b+", "b?", "b{0,2}", "b+?", r"\.", r"\|", r"\w", r"\y", "[ab]", "[^a]*", "(abc)?", "^", "$"]
    texts = values(rng, 80, lambda: "".join(rng.choices(words, k=4)))
    patterns = values(rng, 150, lambda: "".join(rng.choices([*parts, *"abc"], k=3)))
    async with running_node() as node:
        session = session_of(node)
        await run_script(
            session,
            f"""CREATE EXTENSION pg_trgm;
            CREATE TABLE t (id int, tenant int, v text); CREATE TABLE probe (id int, tenant int, v text);
            INSERT INTO t VALUES {texts};
            INSERT INTO probe VALUES {patterns}""",
        )
        await compare(session, "gin (v gin_trgm_ops)", ["t.v ~ p.v", "t.v ~* p.v"])
