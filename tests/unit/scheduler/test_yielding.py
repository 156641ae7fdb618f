"""Synchronous work lets others have their turns, and nothing else changes for it."""

from __future__ import annotations

import asyncio
import gc
import itertools
import random
import threading
import weakref
from collections.abc import Iterator
from functools import partial
from itertools import pairwise
from time import perf_counter
from types import SimpleNamespace

import pytest

from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.scheduler import freeing, slices, yielding
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.slices import DeclinedError
from shardforge.server.pgwire.flow import Flow
from shardforge.sql.execute import ordering
from shardforge.sql.execute.ordering import order_of
from shardforge.sql.session.session import Session
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.long_trees import LongList
from tests.asynchronous import given_by
from tests.inprocess import run, session_of
from tests.wire import SYNC, Wire, bind, execute, parse, query, with_node

pytestmark = pytest.mark.interpreted  # the length of a turn is a constant in the compiled build


@pytest.fixture(autouse=True)
def short_turns(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Every turn is over at once, so that each yield is seen."""
    monkeypatch.setattr(slices, "SLICE_SECONDS", -1.0)
    yielding.use(slices.Scheduler(perf_counter))
    yield
    yielding.use(None)


def deep(yields: int, depth: int = 20) -> int:
    if depth:
        return deep(yields, depth - 1)
    for _ in range(yields):
        yielding.yield_point()
    return yields


async def counting(until: asyncio.Future[object]) -> int:
    """The turns of the event loop until something is done."""
    count = 0
    while not until.done():
        await asyncio.sleep(0)
        count += 1
    return count


async def test_others_have_a_turn_at_each_yield() -> None:
    async def work() -> int:
        await asyncio.sleep(0)
        return deep(50)

    working = asyncio.ensure_future(yielding.preemptible(work()))
    assert await counting(working) >= 50
    assert working.result() == 50


@pytest.mark.parametrize(("others_take", "expected"), [(0.0, slices.LOOP_TURNS), (0.4, 4), (2.0, 2)])
async def test_after_a_whole_turn_others_have_many_short_ones_or_as_long(
    monkeypatch: pytest.MonkeyPatch, others_take: float, expected: int
) -> None:
    now, count, counts = 0.0, 0, list[int]()
    monkeypatch.setattr(slices, "SLICE_SECONDS", 1.0)
    yielding.use(slices.Scheduler(lambda: now))

    async def work() -> None:
        nonlocal now
        for _ in range(3):
            now += 1.5
            before = count
            yielding.yield_point()
            counts.append(count - before)

    working = asyncio.ensure_future(yielding.preemptible(work()))
    while not working.done():
        await asyncio.sleep(0)
        now += others_take
        count += 1
    assert counts == [expected] * 3


@pytest.mark.parametrize("inner", ["paced", "tried"])
async def test_short_pieces_within_paced_work_do_not_begin_its_turn_anew(
    monkeypatch: pytest.MonkeyPatch, inner: str
) -> None:
    now = 0.0
    monkeypatch.setattr(slices, "SLICE_SECONDS", 1.0)
    yielding.use(slices.Scheduler(lambda: now))

    def piece() -> None:
        nonlocal now
        now += 0.4

    async def work() -> None:
        for _ in range(30):
            await yielding.run_preemptible(piece) if inner == "paced" else yielding.run_or_decline(piece)
            yielding.yield_point()

    working, seen = asyncio.ensure_future(yielding.preemptible(work())), [now]
    while not working.done():
        await asyncio.sleep(0)
        seen.append(now)
    assert max(later - earlier for earlier, later in pairwise(seen)) < 1.5


async def test_what_paced_work_tries_is_declined_too() -> None:
    def work() -> int:
        with pytest.raises(DeclinedError):
            yielding.run_or_decline(deep, 1)
        return deep(5)

    working = asyncio.ensure_future(yielding.run_preemptible(work))
    assert await counting(working) >= 5
    assert working.result() == 5


async def test_a_short_join_sees_one_state_though_it_takes_long(node: Node) -> None:
    reader, writer = session_of(node), session_of(node)
    await run(writer, "CREATE TABLE t (k int, id int, n int, PRIMARY KEY (k, id))")
    await run(writer, "CREATE TABLE u (id int PRIMARY KEY, n int)")
    await run(writer, "INSERT INTO t SELECT g / 90, g, 0 FROM generate_series(0, 2000) g")
    await run(writer, "INSERT INTO u SELECT g, 0 FROM generate_series(0, 2000) g")
    long = "md5(repeat('x', 30000000 + t.id % 2)) <> ''"  # it yields between the two tables
    query = f"SELECT t.n - u.n FROM t JOIN u ON u.id = t.id WHERE t.k = 0 AND t.id = 1 AND {long}"
    both = "WITH a AS (UPDATE t SET n = n + 1 WHERE k = 0 AND id = 1) UPDATE u SET n = n + 1 WHERE id = 1"
    await run(writer, both)
    reader.prepare(query)
    reading = asyncio.ensure_future(yielding.preemptible(run(reader, query)))
    await asyncio.sleep(0)
    await run(writer, both)
    assert not reading.done()
    assert await reading == [(0,)]


async def test_a_view_is_refused_when_its_table_is_dropped_while_it_is_bound(one: Session, other: Session) -> None:
    await run(other, "CREATE TABLE t (n int)")
    columns = ", ".join(f"n + {number} AS c{number}" for number in range(300))
    prepared = one.prepare(f"CREATE VIEW v AS SELECT {columns} FROM t")
    making = asyncio.ensure_future(yielding.preemptible(one.run(prepared)))
    for _ in range(30 * slices.LOOP_TURNS):
        await asyncio.sleep(0)
    await run(other, "DROP TABLE t")
    with pytest.raises(DatabaseError, match='relation "t" does not exist'):
        await making


async def test_short_steps_without_a_wait_between_them_add_up_to_a_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    now, count, counts = 0.0, 0, list[int]()
    monkeypatch.setattr(slices, "SLICE_SECONDS", 1.0)
    yielding.use(slices.Scheduler(lambda: now))

    async def work() -> None:
        nonlocal now
        for _ in range(6):
            now += 0.4
            before = count
            await asyncio.sleep(0)
            counts.append(count - before)

    working = asyncio.ensure_future(yielding.preemptible(work()))
    while not working.done():
        await asyncio.sleep(0)
        count += 1
    assert counts == [1, 1, slices.LOOP_TURNS] * 2


async def test_others_come_between_any_two_turns_of_much_long_work(monkeypatch: pytest.MonkeyPatch) -> None:
    now, order = 0.0, list[int | None]()
    monkeypatch.setattr(slices, "SLICE_SECONDS", 1.0)
    yielding.use(slices.Scheduler(lambda: now))

    async def work(number: int) -> None:
        nonlocal now
        for _ in range(3):
            now += 1.5
            yielding.yield_point()
            order.append(number)

    workers = [asyncio.ensure_future(yielding.preemptible(work(number))) for number in range(4)]
    await asyncio.sleep(0)
    workers.pop().cancel()
    while not all(worker.done() for worker in workers):
        await asyncio.sleep(0)
        order.append(None)
    assert [number for number in order if number is not None] == [0, 1, 2] * 3
    places = [place for place, number in enumerate(order) if number is not None]
    assert all(behind - place >= slices.LOOP_TURNS for place, behind in pairwise(places[:7]))


async def test_a_flow_is_cancelled_while_it_waits_for_its_next_turn() -> None:
    async def work() -> None:
        for _ in range(100):
            yielding.yield_point()

    loop = asyncio.get_running_loop()
    ended: asyncio.Future[BaseException | None] = loop.create_future()
    flow = Flow(yielding.preemptible(work()), loop, ended.set_result)
    flow.start()
    flow.cancel()
    assert isinstance(await ended, asyncio.CancelledError)


async def test_work_that_is_not_paced_may_wait_for_its_next_turn() -> None:
    async def work() -> None:
        await yielding.yield_now(queued=True)

    assert await counting(asyncio.ensure_future(work())) > 1


async def test_objects_of_any_class_are_freed_little_by_little_when_their_holder_goes() -> None:
    class Leaf:
        """Counted as long as it is there."""

    leaves = [Leaf() for _ in range(3 * freeing.FREE_BATCH_ROWS)]
    alive, shared = weakref.WeakSet(leaves), [leaves[0]]
    later_free = yielding.LaterFree(SimpleNamespace(parts=[partial(id, leaf) for leaf in leaves], shared=shared))
    del leaves, later_free
    left = [len(alive)]
    while len(alive) > 1:
        await asyncio.sleep(0)
        left.append(len(alive))
    assert len(set(left)) > 3
    assert list(alive) == shared


async def test_many_rows_are_freed_little_by_little() -> None:
    rows = list(range(5 * freeing.FREE_BATCH_ROWS))
    yielding.free_later(rows)
    left = [len(rows)]
    while rows:
        await asyncio.sleep(0)
        left.append(len(rows))
    assert len(left) > 5
    few = [1, 2]
    yielding.free_later(few)
    await asyncio.sleep(0)
    assert few == [1, 2], "they go with the list"


async def test_freeing_has_every_other_turn_and_others_come_between(monkeypatch: pytest.MonkeyPatch) -> None:
    now, rows, order = 0.0, list(range(4 * freeing.FREE_BATCH_ROWS)), ""
    monkeypatch.setattr(slices, "SLICE_SECONDS", 1.0)
    yielding.use(slices.Scheduler(lambda: now))

    async def work() -> None:
        nonlocal now, order
        while rows:
            now += 1.5
            yielding.yield_point()
            order += "w"

    workers = asyncio.gather(*[yielding.preemptible(work()) for _ in range(5)])
    await asyncio.sleep(0)
    yielding.free_later(rows)
    while left := len(rows):
        await asyncio.sleep(0)
        order += "." if len(rows) == left else "f"
    assert order.replace(".", "") == "wf" * 4
    assert min(map(len, order.replace("f", "w").split("w")[1:-1])) >= slices.LOOP_TURNS - 2
    await workers


async def test_the_collector_does_not_look_through_a_pile_that_is_being_freed() -> None:
    many = 5 * freeing.FREE_BATCH_ROWS
    pile = Pile(map(str, range(many)))
    gc.collect(1)
    del pile
    young = [*gc.get_objects(0), *gc.get_objects(1)]
    assert not [len(found) for found in young if isinstance(found, Pile) and len(found) == many]


async def test_a_long_document_is_freed_little_by_little_and_what_others_have_of_it_stays() -> None:
    class Leaf(str):
        __slots__ = ("__weakref__",)

    many = 5 * freeing.FREE_BATCH_ROWS
    alive = weakref.WeakSet[Leaf]()
    document = Jsonb(LongList([[{"b": Leaf(number)} for number in range(many)], ["kept"]]))
    alive.update(item["b"] for item in document.value[0])
    other = Jsonb(document.value[1])
    del document
    left = [len(alive)]
    while alive:
        await asyncio.sleep(0)
        left.append(len(alive))
    assert left[0] == many
    assert max(before - after for before, after in itertools.pairwise(left)) <= freeing.FREE_BATCH_ROWS
    assert other.value == ["kept"]


async def test_work_inside_of_other_work_yields() -> None:
    async def inner() -> int:
        return deep(10)

    async def outer() -> int:
        return deep(10) + await yielding.preemptible(inner()) + deep(10)

    working = asyncio.ensure_future(yielding.preemptible(outer()))
    assert await counting(working) >= 30
    assert working.result() == 30


async def test_a_cancellation_is_raised_amid_the_work() -> None:
    reached = []

    async def work() -> None:
        try:
            deep(1_000_000)
        except asyncio.CancelledError:
            reached.append("cancelled")
            raise

    working = asyncio.ensure_future(yielding.preemptible(work()))
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    working.cancel()
    with pytest.raises(asyncio.CancelledError):
        await working
    assert reached == ["cancelled"]


async def test_errors_and_results_come_through() -> None:
    async def fails() -> None:
        deep(2)
        raise KeyError("a")

    with pytest.raises(KeyError, match="a"):
        await yielding.preemptible(fails())
    assert deep(3) == 3, "outside of paced work a yield does nothing"


async def test_work_that_is_only_tried_is_declined() -> None:
    with pytest.raises(DeclinedError):
        yielding.run_or_decline(deep, 1)
    with pytest.raises(DeclinedError):
        yielding.run_or_decline(yielding.on_thread, int, "7")
    with pytest.raises(DeclinedError):
        yielding.run_or_decline(yielding.takes_long)
    yielding.takes_long()
    assert deep(1) == 1


async def test_what_has_begun_amid_what_is_tried_is_not_declined() -> None:
    def finished() -> int:
        return yielding.run_to_end(deep, 1) + yielding.run_to_end(yielding.on_thread, int, "7")

    assert yielding.run_or_decline(finished) == 8
    with pytest.raises(DeclinedError):
        yielding.run_or_decline(lambda: finished() + deep(1))


async def test_others_run_while_a_thread_works() -> None:
    others_ran = threading.Event()

    async def work() -> bool:
        return yielding.on_thread(others_ran.wait, 60)

    working = asyncio.ensure_future(yielding.preemptible(work()))
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    others_ran.set()
    assert await working is True


async def test_a_statement_over_many_rows_lets_others_have_turns(session: Session) -> None:
    query = """
        SELECT count(*), max(n) FROM (
            SELECT a % 7 AS k, row_number() OVER (ORDER BY a DESC) AS n
            FROM generate_series(1, 5000) a WHERE a % 3 > 0
        ) x JOIN (VALUES (1), (2)) AS y (k) ON x.k = y.k
    """
    working = asyncio.ensure_future(yielding.preemptible(run(session, query)))
    assert await counting(working) > 2 * 5000 // yielding.ROWS
    alone = await run(session, query)
    assert working.result() == alone


@given_by(with_node)
async def test_a_simple_query_whose_values_take_long_to_write_is_answered_once(node: Node) -> None:
    async with await Wire.connect(node) as client:
        await client.ask(query("CREATE TABLE document (id int PRIMARY KEY, j jsonb)"))
        await client.ask(query("INSERT INTO document SELECT 1, jsonb_agg(a) FROM generate_series(1, 2000) a"))
        text = "[" + ", ".join(map(str, range(1, 2001))) + "]"
        for _ in range(3):
            told = await client.ask(query("SELECT j FROM document WHERE id = 1"))
            assert told == ["T", f"D {text}", "C SELECT 1", "Z I"]


@given_by(with_node)
async def test_a_commit_that_has_much_to_do_is_carried_out_and_lets_others_have_turns(node: Node) -> None:
    async with await Wire.connect(node) as client:
        await client.ask(query("CREATE TABLE kept AS SELECT a, a % 7 AS b FROM generate_series(1, 3000) a"))
        held = parse("DECLARE h CURSOR WITH HOLD FOR SELECT DISTINCT b, upper(b::text) FROM kept")
        asked = asyncio.ensure_future(client.ask(held + bind() + execute() + SYNC))
        assert await counting(asked) > 3000 // yielding.ROWS
        assert asked.result() == ["1", "2", "C DECLARE CURSOR", "Z I"]
        assert (await client.ask(query("FETCH ALL FROM h")))[-2:] == ["C FETCH 7", "Z I"]


def test_sorting_in_portions_is_stable_sorting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ordering, "AT_ONCE", 100)
    chance = random.Random(3)
    for values in (3, 50, 10**6):
        for descending in (False, True):
            by = [chance.randrange(values) for _ in range(3000)]
            assert list(order_of(by, descending=descending)) == sorted(
                range(len(by)), key=by.__getitem__, reverse=descending
            )


@given_by(with_node)
async def test_a_known_statement_with_literals_that_take_long_to_read(node: Node) -> None:
    async with await Wire.connect(node) as client:
        for count in (300, 400, 500):
            numbers = ",".join(map(str, range(count)))
            answer = await client.ask(query(f"SELECT cardinality('{{{numbers}}}'::int[])"))
            assert answer == ["T", f"D {count}", "C SELECT 1", "Z I"]
