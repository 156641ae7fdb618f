"""Tests bulk loads: copies random rows into a table with random column types, and then runs DDL on it.

After each statement, inside or outside a transaction block, the importing client must find exactly the rows it sent.
Meanwhile, the other clients query a separate small table and must get the right result.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import count, pairwise
from random import Random
from typing import Final, NamedTuple

from shardforge.scheduler.waiting import Signal
from shardforge.sim.clients import Client, copy_in, execute_all, rows_of, succeeds
from shardforge.sql.copy.binary import HEADER, TRAILER
from shardforge.sql.session.session import Session

ROWS: Final = (5, 40)
READS_MAX: Final = 10
READ_PAUSE_SECONDS_MAX: Final = 0.02
PAUSE_SECONDS_MAX: Final = 1.0


class Kind(NamedTuple):
    """A type, sample values in its output format, their binary encoder, and the index `method` for the type."""

    name: str
    values: Sequence[str]
    pack: Callable[[str], bytes] | None = None
    method: str = "btree"


INTEGER: Final = Kind("int", ("0", "-7", "2147483647"), lambda text: struct.pack("!i", int(text)))
KINDS: Final = (
    INTEGER,
    Kind("float8", ("0", "1.5", "-2e-40", "NaN"), lambda text: struct.pack("!d", float(text))),
    Kind("text", ("", "a\tb", "two\nlines", 'a "b", c', "back\\slash", "größer", "long" * 99), str.encode),
    Kind("varchar(5)", ("a", "bb", "ccccc"), str.encode),
    Kind('text COLLATE "en-x-icu"', ("a", "B", "é"), str.encode),
    Kind("bool", ("true", "false"), lambda text: bytes([text == "true"])),
    Kind("bytea", ("\\x", "\\x00ff"), lambda text: bytes.fromhex(text[2:])),
    Kind("uuid", ("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11",), lambda text: bytes.fromhex(text.replace("-", ""))),
    Kind("jsonb", ('{"a": [1, 2.50], "bb": null}', '"x"', '{"a": 1}'), lambda text: b"\1" + text.encode(), "gin"),
    Kind("mood", ("sad", "glad"), str.encode),
    Kind("numeric", ("0", "-1.50", "0.00000001")),
    Kind("numeric(6, 2)", ("1.00", "-1234.56")),
    Kind("date", ("2024-02-29", "1999-12-31", "infinity")),
    Kind("timestamp", ("2024-02-29 12:00:00", "1969-01-01 00:00:00.25")),
    Kind("timestamptz", ("2024-02-29 12:00:00+00",)),
    Kind("interval", ("1 day 02:00:00", "-3 mons")),
    Kind("timetz", ("12:00:00+02",)),
    Kind("inet", ("192.0.2.1/24", "::1/128")),
    Kind("int4range", ("empty", "[1,5)", "(,3)"), method="gist"),
    Kind("tsvector", ("", "'a':1,3B 'cat':2"), method="gin"),
    Kind("int4multirange", ("{}", "{[1,5),[7,9)}", "{(,3)}"), method="gist"),
    Kind("point", ("(0,0)", "(1.5,-2)"), method="spgist"),
    Kind("box", ("(2,2),(0,0)",), method="gist"),
    Kind("circle", ("<(1,1),2>",), method="gist"),
    Kind("polygon", ("((0,0),(1,0),(0,1))",), method="gist"),
    Kind("labelled", ("(1,a)", '(,"b c")')),
    Kind("text[]", ('{{a,NULL},{"b c",d}}', "{}"), method="gin"),
    Kind("int[]", ("{}", "{1,2}", "{2,NULL}"), method="gin"),
)
_WITHOUT_ORDER: Final = ("point", "box", "circle", "polygon")
"""The types that column `b` cannot have, because it gets a btree index."""
DEFAULTS: Final = {
    "serial": "drawn",
    "bigint GENERATED ALWAYS AS IDENTITY (INCREMENT 3)": "(drawn + 2) / 3.0",
    "int DEFAULT nextval('numbers')": "drawn",
    "bigint DEFAULT -nextval('numbers')": "-drawn",
    "bigint DEFAULT nextval('numbers') * 10": "drawn / 10.0",
    "int GENERATED ALWAYS AS (id * 2) STORED": "drawn / 2.0",
    "text DEFAULT upper('x')": "id * (drawn = 'X')::int",
}
"""Definitions for the column `drawn`, which COPY omits so that it gets its default.

Each maps to an expression that turns correct values of the column into increasing positive integers.
"""
LAYOUTS: Final = (
    ")",
    ", PRIMARY KEY (id))",
    ", UNIQUE (id)) WITH (sharding = 'range')",
    ", CHECK (id > 0))",
    ", PRIMARY KEY (id)) WITH (shard_key = 'id')",
)
MIGRATIONS: Final = {
    "CREATE INDEX ON {t} USING {index} (a)": "",
    "CREATE INDEX ON {t} (b DESC, id)": "",
    "CREATE UNIQUE INDEX ON {t} (id)": "",
    "CREATE INDEX ON {t} ((id % 3)) WHERE b IS NOT NULL": "",
    "CREATE INDEX ON {t} (halved(id::int))": "",
    "ALTER TABLE {t} ALTER c TYPE text": "",
    "ALTER TABLE {t} ALTER n TYPE bigint USING n::bigint": "",
    "ALTER TABLE {t} ALTER n TYPE numeric": "",
    "ALTER TABLE {t} ADD added serial CHECK (added > 0)": "",
    "CREATE INDEX ON {t} USING gin ((ARRAY[id, id % 3]))": "",
    "ALTER TABLE {t} RESET (shard_key, sharding)": "",
    "ALTER TABLE {t} ALTER id SET NOT NULL, ADD CHECK (halved(id) >= 0)": "",
    "ALTER TABLE {t} ADD UNIQUE (id), ADD FOREIGN KEY (id) REFERENCES {t} (id)": "",
    "ALTER TABLE {t} ADD EXCLUDE (id WITH =)": "",
    "CREATE TABLE {t}_new AS TABLE {t}; DROP TABLE {t}; ALTER TABLE {t}_new RENAME TO {t}": "",
    "UPDATE {t} SET b = b; ANALYZE {t}": "",
    "CREATE UNIQUE INDEX ON {t} ((id % 4))": "23505",
    "ALTER TABLE {t} ADD empty int, ALTER empty SET NOT NULL": "23502",
    "ALTER TABLE {t} ADD CHECK (id <> 5)": "23514",
    "ALTER TABLE {t} ADD FOREIGN KEY (id) REFERENCES shelf": "23503",
    "ALTER TABLE {t} ALTER n TYPE int USING 1 / (id - 5)": "22012",
}
"""Statements that leave the rows' text unchanged, each with the SQLSTATE that it must fail with, if any."""
_SCHEMA: Final = (
    "CREATE TYPE mood AS ENUM ('sad', 'glad')",
    "CREATE TYPE labelled AS (n int, t text)",
    "CREATE SEQUENCE numbers",
    "CREATE FUNCTION halved(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN n / 2; END'",
    "CREATE TABLE shelf (id int PRIMARY KEY)",
    "INSERT INTO shelf VALUES (1), (2), (3)",
)
_ESCAPES: Final = str.maketrans({"\\": "\\\\", "\t": "\\t", "\n": "\\n"})

Row = tuple[str | None, ...]


class Imports:
    """Each import uses its own table, which is kept for a while so that backups and checks include it."""

    def __init__(self) -> None:
        self._anomalies: list[str] = []
        self._numbers = count()
        self._tables: list[str] = []
        self._has_finished_import = False
        self._is_working = False
        self._work_begins = Signal()

    async def prepare(self, session: Session) -> None:
        """Create the objects that the tables use."""
        if await rows_of(session, "SELECT to_regclass('shelf') IS NULL") == [(True,)]:
            await execute_all(("BEGIN", *_SCHEMA, "COMMIT"), session)

    async def step(self, client: Client) -> None:
        """Import, if this is the first client.

        The others read, but only during its statements, to keep the run short.
        """
        if client.number:
            if self._is_working or await self._work_begins.wait(PAUSE_SECONDS_MAX):
                await client.attempt(partial(self._read, client.random))
            return
        await asyncio.sleep(client.random.uniform(0, PAUSE_SECONDS_MAX))
        table = f"import_{next(self._numbers)}"
        await client.attempt(partial(self._import, table, client.random))
        self._tables.append(table)
        if len(self._tables) > 2:
            await client.attempt(partial(rows_of, sql=f"DROP TABLE IF EXISTS {self._tables.pop(0)}"))

    async def _read(self, random: Random, session: Session) -> None:
        for _ in range(READS_MAX):
            if not self._is_working:
                return
            if (found := await rows_of(session, "SELECT sum(id) FROM shelf")) != [(6,)]:
                self._anomalies.append(f"a reader beside a load has found {found}")
            await asyncio.sleep(random.uniform(0, READ_PAUSE_SECONDS_MAX))

    async def _with_readers(self, statement: Awaitable[bool]) -> bool:
        self._is_working = True
        self._work_begins.send()
        try:
            return await statement
        finally:
            self._is_working = False

    async def _import(self, table: str, random: Random, session: Session) -> None:
        form, default = random.choice(("text", "csv", "binary")), random.choice(list(DEFAULTS))
        usable = [kind for kind in KINDS if kind.pack or form != "binary"]
        a, c = random.choices(usable, k=2)
        b = random.choice([kind for kind in usable if kind.name not in _WITHOUT_ORDER])
        kinds, rows = (INTEGER, a, b, c), list[Row]()

        async def check(after: str) -> None:
            query = f"SELECT {DEFAULTS[default]}, id::text, n::text, a::text, b::text, c::text FROM {table} t"
            found = await rows_of(session, f"{query} WHERE id > 0 ORDER BY t.id")
            if [row[1:] for row in found] != rows:
                odd = [row for row in found if row[1:] not in rows]
                self._anomalies.append(f"after {after}, {len(found)} of {len(rows)} rows are seen; not sent: {odd[:1]}")
            if any(later % 1 or later <= earlier for earlier, later in pairwise([0, *(row[0] for row in found)])):
                self._anomalies.append(f"after {after}, a column {default} has wrong values")

        if in_block := random.random() < 0.6:
            await session.execute("BEGIN")
            await session.execute("SET LOCAL enable_seqscan = off")
        columns = f"id int, n int, a {a.name}, b {b.name}, c {c.name}, drawn {default}"
        await session.execute(f"CREATE TABLE {table} ({columns}{(layout := random.choice(LAYOUTS))}")
        header = form != "binary" and random.random() < 0.3
        command = f"COPY {table} (id, n, a, b, c) FROM STDIN (FORMAT {form}{', HEADER' * header})"
        for _ in range(random.randint(1, 2)):
            ids = [*range(len(rows) + 1, len(rows) + 1 + random.randint(*ROWS))]
            if has_duplicate := "(id)" in layout and random.random() < 0.15:
                ids.append(random.randint(1, ids[-1]))
            sent = [(str(one), *(random.choice([*kind.values, None]) for kind in kinds)) for one in ids]
            data = b"names\n" * header + _encoded(form, (INTEGER, *kinds), sent)
            if await self._with_readers(copy_in(session, command, data, random)) == has_duplicate:
                self._anomalies.append(f"{command} has {'missed' if has_duplicate else 'invented'} a duplicate key")
            if has_duplicate:
                if not in_block:
                    await check("a COPY that has failed")
                return
            rows += sent
            await check(command)
        for migration, sqlstate in random.sample(list(MIGRATIONS.items()), random.randint(0, 4)):
            for statement in migration.format(t=table, index=a.method).split("; "):
                if await self._with_readers(succeeds(session, statement, sqlstate)) and sqlstate:
                    self._anomalies.append(f"{statement} has not failed")
            if sqlstate and in_block:
                return
            await check(migration)
        if in_block:
            await session.execute("COMMIT")
            await check("COMMIT")
        self._has_finished_import = True

    async def judge(self, session: Session) -> list[str]:
        """Return the anomalies so far. If faults prevented every import from finishing, run one now."""
        while not self._has_finished_import:
            await self._import(f"import_{(number := next(self._numbers))}", Random(number), session)
            await session.execute("ROLLBACK")
        return self._anomalies


def _encoded(form: str, kinds: Sequence[Kind], rows: Sequence[Row]) -> bytes:
    if form == "binary":
        return HEADER + b"".join(len(row).to_bytes(2) + b"".join(map(_packed, kinds, row)) for row in rows) + TRAILER
    if form == "csv":
        lines = [",".join("" if one is None else '"' + one.replace('"', '""') + '"' for one in row) for row in rows]
    else:
        lines = ["\t".join("\\N" if one is None else one.translate(_ESCAPES) for one in row) for row in rows]
    return "".join(f"{line}\n" for line in lines).encode()


def _packed(kind: Kind, text: str | None) -> bytes:
    assert kind.pack is not None, "chosen for that"
    return b"\xff" * 4 if text is None else len(data := kind.pack(text)).to_bytes(4) + data
