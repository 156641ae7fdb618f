"""A COPY that is large enough for a worker stores what a small one stores, and leaves its session in the same state."""

from __future__ import annotations

from typing import Any, NamedTuple

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.bulk import choice
from shardforge.sql.bulk.lines import Lines
from shardforge.sql.copy import bulk
from tests.inprocess import answer, run, running_node, session_of
from tests.unit.sql.bulk.test_copy import copied

ROWS = 60
NUMBERED = "v text, n bigint DEFAULT nextval('s')"
MOOD = "CREATE TYPE mood AS ENUM ('sad', 'glad')"


class Case(NamedTuple):
    """A table, of which the COPY gives `pad` and `v`."""

    columns: str
    by_worker: bool
    """Whether a worker must make some of the rows."""
    value: str = "7"
    before: tuple[str, ...] = ()
    after: tuple[str, ...] = ()
    """These two are the statements before and after CREATE TABLE."""
    options: str = ""
    odd: tuple[int, str] = (-1, "")
    """The number of a line with another value, and that value."""
    shown: str = "t::text"
    error: str = ""


def function(signature: str, body: str) -> str:
    return f"CREATE FUNCTION {signature} LANGUAGE plpgsql AS $$ BEGIN {body}; END $$"


def trigger(call: str, when: str = "BEFORE INSERT ON t") -> tuple[str, ...]:
    fired = function("fired() RETURNS trigger", f"PERFORM {call}; RETURN NULL")
    return fired, f"CREATE TRIGGER fired {when} EXECUTE FUNCTION fired()"


CASES = {
    "sequences": Case(f"{NUMBERED}, a serial, b smallserial, c int GENERATED ALWAYS AS IDENTITY (START 9)", True),
    "descending": Case(NUMBERED, True, before=("ALTER SEQUENCE s INCREMENT -3 MINVALUE -999",)),
    "negated": Case("v text, n bigint DEFAULT -nextval('s')", False),
    "hashed": Case("v text, n int DEFAULT hashint8(nextval('s'))", False),
    "named as a cast": Case(
        "v text, n int DEFAULT public.int4(nextval('s'))",
        False,
        before=(function("public.int4(bigint) RETURNS int IMMUTABLE", "RETURN $1 * 3"),),
    ),
    "narrowed on its way": Case(f"{NUMBERED}::int2", False, before=("SELECT setval('s', 32730)",), error="22003"),
    "too large": Case(
        "v text, n int2 DEFAULT nextval('s')", True, before=("SELECT setval('s', 32730)",), error="22003"
    ),
    "no sequence": Case("v text, n bigint DEFAULT nextval(NULL)", False),
    "one sequence twice": Case(f"{NUMBERED}, m bigint DEFAULT nextval('s')", False),
    "currval": Case(f"{NUMBERED}, m bigint DEFAULT currval('s')", False),
    "currval in a check": Case(f"{NUMBERED} CHECK (n <= currval('s'))", False),
    "just enough": Case(NUMBERED, True, '"a\nb\nc"', (f"ALTER SEQUENCE s MAXVALUE {ROWS}",), options="CSV"),
    "used up": Case(NUMBERED, True, before=("ALTER SEQUENCE s MAXVALUE 45",), error="2200H"),
    "cycle": Case(f"{NUMBERED} UNIQUE", False, before=("ALTER SEQUENCE s MAXVALUE 45 CYCLE",), error="23505"),
    "doubt at first": Case(NUMBERED, True, odd=(1, 'a"b"c'), options="CSV"),
    "doubt later": Case(NUMBERED, True, odd=(30, 'a"b"c'), options="CSV"),
    "statistics": Case("v text", True, shown="(SELECT n_tup_ins FROM pg_stat_user_tables)"),
    "header": Case(NUMBERED, True, options="CSV HEADER"),
    "where": Case(NUMBERED, False, options="WHERE n % 2 = 0"),
    "no right": Case(
        NUMBERED, False, after=("CREATE ROLE clerk", "GRANT ALL ON t TO clerk", "SET ROLE clerk"), error="42501"
    ),
    "read only": Case(
        NUMBERED, False, before=("SET search_path = pg_temp, public",), after=("BEGIN READ ONLY",), error="25006"
    ),
    "generated": Case("v int, g int GENERATED ALWAYS AS (v * 2) STORED", False),
    "volatile": Case("v text, r float8 DEFAULT random()", False, after=("SELECT setseed(0.5)",)),
    "failing": Case("v text, a int DEFAULT current_user::text::int", False, error="22P02"),
    "constants": Case(
        "v text, a char(4) DEFAULT 'a', b numeric(5,1) DEFAULT 1.26, c mood[] DEFAULT '{glad}', d regclass DEFAULT 's',"
        " e jsonb DEFAULT '[1.0]', f name DEFAULT current_user, g real DEFAULT '-0', h bytea DEFAULT 'h',"
        " i xml DEFAULT xmlroot('<a/>', version '1.1'), j int DEFAULT nullif(1, 1), k tsvector DEFAULT 'a:1'",
        True,
        before=(MOOD,),
    ),
    "domain": Case("v text, a five", True, before=("CREATE DOMAIN five int DEFAULT 5 CHECK (VALUE > 0)",)),
    "numbered domain": Case("v text, a id", False, before=("CREATE DOMAIN id int DEFAULT -nextval('s')",)),
    "domain without NULL": Case("v text, a id", True, before=("CREATE DOMAIN id int NOT NULL",), error="23502"),
    "now": Case(
        "v timestamptz, a timestamptz DEFAULT now(), b timestamptz DEFAULT statement_timestamp()",
        True,
        "now",
        options="CSV",
        odd=(30, 'n"o"w'),
        shown="v = a, b = min(b) OVER ()",
    ),
    "trigger sets a default": Case(
        "v text, a text DEFAULT current_setting('my.a', true)", True, after=trigger("set_config('my.a', 'x', true)")
    ),
    "trigger sets a sequence": Case(NUMBERED, True, after=trigger("setval('s', 500)")),
    "trigger sets a style": Case("v date", True, "13/2/2020", after=trigger("set_config('datestyle', 'DMY', true)")),
    "trigger takes numbers": Case(NUMBERED, True, after=trigger("nextval('s')", "AFTER INSERT ON t FOR EACH ROW")),
    "zone": Case("v tstzrange", True, "[2020-06-01,)", ("SET timezone = 'Asia/Tokyo'",)),
    "intervalstyle": Case("v interval", True, "-1 2:00", ("SET intervalstyle = sql_standard",)),
    "xml": Case("v xml", True, "a<b/>"),
    "xmloption": Case("v xml[]", True, "{<a/>}", ("SET xmloption = document",), odd=(40, "{a}"), error="2200M"),
    "names of objects": Case("v regclass", False, "s"),
    "enums": Case("v mood[]", False, "{glad}", (MOOD,)),
    "no label": Case("v mood[]", False, "{1}", (MOOD,), error="22P02"),
    "new label": Case(
        "v mood", True, "sad", (MOOD,), ("BEGIN", "ALTER TYPE mood ADD VALUE 'new'"), odd=(40, "new"), error="55P04"
    ),
}


async def outcome(case: Case, constraint: str) -> list[Any]:
    """The error of the COPY, or else its tag and all that it has changed."""
    delimiter = "," if "CSV" in case.options else "\t"
    lines = [f"{n:030}{delimiter}{case.odd[1] if n == case.odd[0] else case.value}\n" for n in range(ROWS)]
    async with running_node() as node:
        session = session_of(node)
        table = f"CREATE TABLE t (pad text {constraint}, {case.columns})"
        for statement in ("CREATE SEQUENCE s", *case.before, table, *case.after):
            await run(session, statement)
        try:
            tag = await copied(session, f"COPY t (pad, v) FROM STDIN {case.options}", "".join(lines), size=100)
        except DatabaseError as error:
            return [error.sqlstate, error.message, error.context]
        found = ["", tag, await run(session, f"SELECT {case.shown} FROM t")]
        return found + [
            await answer(session, f"SELECT {call}") for call in ("lastval()", "currval('s')", "nextval('s')")
        ]


@pytest.fixture
def readers(monkeypatch: pytest.MonkeyPatch) -> list[Lines]:
    """Lines go to a worker in small blocks. These are the workers' readers."""
    monkeypatch.setattr(choice, "COPY_BYTES", 400)
    monkeypatch.setattr(bulk, "BLOCK_BYTES", 400)
    made: list[Lines] = []
    begin = Lines.__init__

    def noted(self: Lines, sent: Any) -> None:
        made.append(self)
        begin(self, sent)

    monkeypatch.setattr(Lines, "__init__", noted)
    return made


@pytest.mark.parametrize("name", CASES)
async def test_a_large_copy_does_what_a_small_one_does(
    readers: list[Lines], monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    case = CASES[name]
    with monkeypatch.context() as patch:
        patch.setattr(choice, "COPY_BYTES", 1 << 30)
        small = await outcome(case, "")
    assert (small[0], readers) == (case.error, [])
    for constraint in ("", "CHECK (pad <> '')"):  # as files, and through the transaction
        readers.clear()
        assert await outcome(case, constraint) == small
        assert any(reader.rows for reader in readers) or not case.by_worker


@pytest.mark.parametrize("cache", [1, 7, 1000])
async def test_a_load_that_begins_again_leaves_no_gap_in_a_sequence(
    readers: list[Lines], monkeypatch: pytest.MonkeyPatch, cache: int
) -> None:
    monkeypatch.setattr(bulk, "LOCK_MS", 1)
    async with running_node() as node:
        session, other = session_of(node), session_of(node)
        await run(session, "CREATE TABLE t (n serial, v text)")
        await run(session, f"ALTER SEQUENCE t_n_seq CACHE {cache}")
        await run(other, "BEGIN")
        await run(other, "LOCK t IN ACCESS SHARE MODE")
        await copied(session, "COPY t (v) FROM STDIN", "some words\n" * 200)
        assert [reader.rows for reader in readers] == [200]
        assert await run(session, "SELECT min(n), max(n), lastval() FROM t") == [(1, 200, 200)]
