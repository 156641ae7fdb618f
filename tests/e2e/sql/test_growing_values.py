"""A value that outgrows a real node's memory ends its statement with 53200, and nothing else."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest

from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import until

pytestmark = pytest.mark.skipif(not Path("/proc/self/statm").exists(), reason="only Linux reports a process's memory")

LIMIT_MB = 320
WIDE = "lpad(n::text, 50000)"
MANY = "FROM generate_series(1, 12000) n"
DOUBLING = "DO $$ DECLARE v {} := 'v'; BEGIN FOR n IN 1..29 LOOP v := v || v; END LOOP; {} END $$"
FITTING = f"SELECT length(string_agg({WIDE}, '')) FROM generate_series(1, 600) n"
QUICK = (f"SELECT array_agg({WIDE}) IS NULL {MANY}", DOUBLING.format("text", ""))
OTHERS = (
    f"SELECT json_agg({WIDE}) IS NULL {MANY}",
    f"SELECT jsonb_object_agg(n, {WIDE}) IS NULL {MANY} GROUP BY n % 2",
    f"SELECT string_agg({WIDE}, '' ORDER BY -n) IS NULL {MANY}",
    f"SELECT xmlagg(xmlelement(name e, {WIDE})) OVER () IS NULL {MANY}",
    f"SELECT gathered({WIDE}) IS NULL {MANY}",
    "SELECT cardinality(ARRAY(SELECT lpad(n::text, 600000) FROM generate_series(1, 1000) n))",
    "SELECT xpath('//e', (repeat('<e>', 200) || repeat('v', 3000000) || repeat('</e>', 200))::xml) IS NULL",
    "SELECT length(repeat('v', 600000000))",
    "SELECT length(replace(repeat('v', 25000), 'v', repeat('w', 25000)))",
    "SELECT length(array_to_string(array_fill(repeat('v', 10000), ARRAY[60000]), ''))",
    "SELECT cardinality(string_to_array(repeat('vw ', 10000000), ' '))",
    "SELECT cardinality(array_fill('v'::text, ARRAY[60])::char(10000000)[])",
    "SELECT v FROM repeat('v', 900000) v, generate_series(1, 700)",
    "WITH RECURSIVE r (n, v) AS (SELECT 0, 'v' UNION ALL SELECT n + 1, v || v FROM r WHERE n < 29)"
    " SELECT max(length(v)) FROM r",
    DOUBLING.format("bytea", ""),
)


@pytest.fixture(scope="module")
def node(module_path: Path) -> Iterator[ServerProcess]:
    made = ServerProcess(module_path, settings={"SHARDFORGE_CLUSTER_MEMORY": f"{LIMIT_MB}MB"})
    try:
        made.start()
        assert state_of(made, "CREATE AGGREGATE gathered(text) (sfunc = array_append, stype = text[])") is None
        yield made
    finally:
        made.kill()


def state_of(node: ServerProcess, statement: str) -> str | None:
    with node.connect() as connection:
        try:
            connection.execute(statement)
        except psycopg.Error as error:
            assert connection.execute("SELECT 1").fetchone() == (1,)
            return error.sqlstate
    return None


def assert_unharmed(node: ServerProcess) -> None:
    assert node.process is not None
    status = dict(line.split(":", 1) for line in Path(f"/proc/{node.process.pid}/status").read_text().splitlines())
    peak, of_files = (int(status[name].split()[0]) // 1024 for name in ("VmHWM", "RssFile"))
    assert peak - of_files < 1.15 * LIMIT_MB
    until(lambda: state_of(node, FITTING) is None)  # on a busy machine, the refused value may not be freed yet


@pytest.mark.parametrize("statement", [*QUICK, *(pytest.param(one, marks=pytest.mark.slow) for one in OTHERS)])
def test_a_value_beyond_the_limit_is_refused(node: ServerProcess, statement: str) -> None:
    assert state_of(node, statement) == "53200"
    assert state_of(node, statement) == "53200"  # with a cached plan, it begins before it is metered
    assert_unharmed(node)


def test_a_routine_can_handle_the_refusal(node: ServerProcess) -> None:
    assert state_of(node, DOUBLING.format("text", "EXCEPTION WHEN out_of_memory THEN RAISE 'handled';")) == "P0001"


@pytest.mark.slow
def test_several_sessions_share_the_limit(node: ServerProcess) -> None:
    with ThreadPoolExecutor(6) as pool:
        assert set(pool.map(state_of, [node] * 6, QUICK * 3)) == {"53200"}
    assert_unharmed(node)


@pytest.mark.slow
def test_a_cancelled_statement_gives_its_memory_back(node: ServerProcess) -> None:
    holding = (
        f"DO $$ DECLARE v text[] := (SELECT array_agg({WIDE}) FROM generate_series(1, 2000) n);"
        " BEGIN PERFORM pg_cancel_backend(pg_backend_pid()), pg_sleep(60); END $$"
    )
    assert [state_of(node, holding) for _ in range(5)] == ["57014"] * 5
    assert_unharmed(node)
