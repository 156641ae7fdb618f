"""Random statements whose functions read the statement's own table, write, draw numbers, change settings or take locks.

A seed chooses a statement of `positions.py`, one to three of its positions, an effect and a disguise for each, the size
of the tables, and whether another session holds a row. Both servers read the rows in the order of their keys.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from tests.combinations.compare import Contested, Step
from tests.combinations.positions import GUARDS, SLOT, TEMPLATES, Template
from tests.combinations.schemas import Dice

LARGE: Final = 5_000
LARGE_EVERY: Final = 1_000
"""A statement over the large tables costs as much as two hundred others."""


class Effect(NamedTuple):
    """What a function of the integer `x` does."""

    family: str
    """The functions of one family see each other's work."""
    value: str
    write: str = ""
    """A statement that runs before the value is computed."""
    commutes: bool = False
    """Whether the order of its calls is invisible."""
    only_reads: bool = False


EFFECTS: Final = {
    "total": Effect("table", "(SELECT count(*) + coalesce(sum(a), 0) FROM t)::int", only_reads=True),
    "neighbor": Effect("table", "coalesce((SELECT a + b FROM t WHERE id = x - 1), 0)", only_reads=True),
    "highest": Effect("table", "(SELECT coalesce(max(id), 0) FROM t)", only_reads=True),
    "touched": Effect("table", "x", "UPDATE t SET b = b + 1 WHERE id = x + 1"),
    "noted": Effect("log", "x", "INSERT INTO log VALUES (x)", commutes=True),
    "logged": Effect("log", "(SELECT coalesce(max(value), 0) FROM log)", only_reads=True),
    "chained": Effect("state", "(SELECT h FROM state)", "UPDATE state SET h = (h * 31 + x) % 1009"),
    "peeked": Effect("state", "(SELECT h FROM state)", only_reads=True),
    "drawn": Effect("sequence", "nextval('counter')::int"),
    "counted": Effect("sequence", "(x + 0 * nextval('counter')::int)", commutes=True),
    "recalled": Effect("sequence", "currval('counter')::int", only_reads=True),
    "entered": Effect(
        "setting", "set_config('my.x', ((current_setting('my.x')::int * 7 + x) % 101)::text, false)::int"
    ),
    "shown": Effect("setting", "current_setting('my.x')::int", only_reads=True),
    "locked": Effect("lock", "(x * pg_try_advisory_lock(x)::int)", commutes=True),
    "held": Effect("lock", "(x * pg_try_advisory_xact_lock(x)::int)", commutes=True),
    "released": Effect("lock", "(x + pg_advisory_unlock(x % 3)::int)"),
    "appended": Effect("object", "(SELECT x + length(lo_put(4711, length(lo_get(4711)), 'b')::text))", commutes=True),
}
_QUADRATIC: Final = ("total", "highest", "logged", "appended")
"""The cost of each call grows with the rows that the statement has written."""
_LOCKS: Final = "FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"
_FAMILIES: Final = {
    "table": ("", ()),
    "log": ("", ("TABLE log",)),
    "state": ("", ("SELECT h FROM state",)),
    "sequence": ("SELECT setval('counter', 1)", ("SELECT last_value FROM counter",)),
    "setting": ("SET my.x = 1", ("SHOW my.x",)),
    "lock": (
        "SELECT pg_advisory_unlock_all(), pg_advisory_lock(1)",
        # The second query shows the locks that were taken more than once.
        (f"SELECT objid, pg_advisory_unlock(objid::bigint) {_LOCKS}", f"SELECT objid {_LOCKS}"),
    ),
    "object": (
        "SELECT lo_unlink(oid) FROM pg_largeobject_metadata; SELECT lo_from_bytea(4711, 'a');"
        " GRANT ALL ON LARGE OBJECT 4711 TO PUBLIC",
        ("SELECT length(lo_get(4711))",),
    ),
}
"""The statement that resets a family's state, and the queries that show it."""


def _function(name: str, language: str, body: str) -> str:
    return f"CREATE FUNCTION {name}(x int) RETURNS int LANGUAGE {language} AS $$ {body} $$"


def _disguises(name: str, effect: Effect) -> dict[str, tuple[str, str]]:
    """The ways to cause an effect: an expression of `x`, and the definition of the object that has the key's name."""
    write, call = effect.write and f"{effect.write}; ", f"{name}_sql(x)"
    symbol = "@" + f"{list(EFFECTS).index(name):05b}".replace("0", "#").replace("1", "~")
    bodies = {
        "sql": ("sql", f"{write}SELECT {effect.value}"),
        "plpgsql": ("plpgsql", f"BEGIN {write}RETURN {effect.value}; END"),
        "nested": ("plpgsql", f"DECLARE y int := {name}_plpgsql(x); BEGIN RETURN y; END"),
        "stable": ("plpgsql STABLE", f"BEGIN RETURN {call}; END"),
        "dynamic": ("plpgsql", f"BEGIN EXECUTE 'SELECT {name}_sql($1)' INTO x USING x; RETURN x; END"),
        "guarded": ("plpgsql", f"BEGIN RETURN {call}; EXCEPTION WHEN division_by_zero THEN RETURN 0; END"),
    }
    if effect.only_reads:
        bodies["snapshot"] = ("plpgsql STABLE", f"BEGIN RETURN {effect.value}; END")
    found = {key: (f"{name}_{key}(x)", _function(f"{name}_{key}", *body)) for key, body in bodies.items()}
    found["atomic"] = (f"{name}_atomic(x)", f"CREATE FUNCTION {name}_atomic(x int) RETURNS int RETURN {call}")
    found["operator"] = (f"({symbol} (x))", f"CREATE OPERATOR {symbol} (RIGHTARG = int, FUNCTION = {name}_plpgsql)")
    found["cast"] = (
        f"((x)::{name}_cast).v",
        f"CREATE TYPE {name}_cast AS (v int); CREATE FUNCTION to_{name}(x int) RETURNS {name}_cast LANGUAGE plpgsql"
        f" AS $$ BEGIN RETURN ROW({call}); END $$; CREATE CAST (int AS {name}_cast) WITH FUNCTION to_{name}",
    )
    found["aggregate"] = (
        f"{name}_aggregate(x)",
        f"CREATE FUNCTION {name}_step(s int, x int) RETURNS int LANGUAGE sql AS 'SELECT {call}';"
        f" CREATE AGGREGATE {name}_all(int) (SFUNC = {name}_step, STYPE = int);"
        f" {_function(f'{name}_aggregate', 'sql', f'SELECT {name}_all(v) FROM (VALUES (x)) q (v)')}",
    )
    found["view"] = (
        f"{name}_view(x)",
        f"CREATE VIEW {name}_row AS SELECT {name}_sql(2) AS v;"
        f" {_function(f'{name}_view', 'plpgsql', f'BEGIN RETURN (SELECT v + x FROM {name}_row); END')}",
    )
    if not effect.write and "SELECT" not in effect.value:
        found["inline"] = (effect.value, "")
    return found


_DISGUISES: Final = {name: _disguises(name, effect) for name, effect in EFFECTS.items()}
_COMMON: Final = ("sql", "plpgsql", "inline")
_SEQUENCE: Final = "CREATE SEQUENCE counter; GRANT ALL ON counter TO PUBLIC"


def tables(size: int) -> list[str]:
    """Statements that make the tables anew, and drop whatever a case has added to them."""
    return [
        "DROP TABLE IF EXISTS t, u, o, c, log, state CASCADE; DROP DOMAIN IF EXISTS d",
        "DROP FUNCTION IF EXISTS f, fired CASCADE",
        "CREATE TABLE t (id int PRIMARY KEY, a int, b int DEFAULT 0, w int)",
        "CREATE TABLE u (id int PRIMARY KEY, a int); CREATE TABLE o (id int, a int)",
        "CREATE TABLE log (value int); CREATE INDEX ON log (value); CREATE TABLE state (h int, w int)",
        f"INSERT INTO t SELECT i, i % 4, i % 3 FROM generate_series(1, {size}) i",
        "INSERT INTO u SELECT id, id % 5 FROM t; INSERT INTO state VALUES (1)",
        "GRANT ALL ON t, u, o, log, state TO PUBLIC",
    ]


def definition() -> list[str]:
    """All functions, over the smallest tables."""
    made = [text for disguises in _DISGUISES.values() for _, text in disguises.values() if text]
    return [*tables(3), _SEQUENCE, *made, "GRANT SELECT ON ALL TABLES IN SCHEMA combined TO PUBLIC"]


def size_of(seed: int) -> int:
    """The number of rows in `t` and `u`."""
    return LARGE if seed % LARGE_EVERY == LARGE_EVERY - 1 else 40 if seed % 8 == 1 else 3


class Case:
    """The steps of one seed."""

    def __init__(self, seed: int) -> None:
        self._dice = dice = Dice(seed)
        self.seed, self.size = seed, size_of(seed)
        self._template = template = dice.choice([one for one in TEMPLATES if self.size < LARGE or one.scales])
        kinds = {slot["name"]: slot["kind"] for slot in SLOT.finditer(f"{template.setup} {template.text}")}
        names = list(kinds)
        chosen = dice.some(names, dice.choice([1, 2, 2, 3]))
        self.position = f"{template.name}: {', '.join(name for name in names if name in chosen)}"
        self._used: list[tuple[str, str]] = []
        family = dice.choice([*_FAMILIES, "table", "table", "log", "state"])
        self._calls = {name: self._call(template, family, kinds[name]) for name in chosen}
        self.setup, statement = self._filled(template.setup), self._filled(template.text)
        self.is_contested = dice.chance(10 if self.setup else 20)
        self.commits = dice.chance(20 if self.size == LARGE else 2) or (self.is_contested and bool(self.setup))
        """Whether the tables must be made anew afterwards."""
        self._in_block = not self.commits or template.needs_block or dice.chance(40)
        if not re.search("RETURNING|^(SELECT|WITH|COPY|DECLARE|VALUES|DO)", statement) and dice.chance(10):
            statement = f"DO $do$ BEGIN {statement}; END $do$"
        self.statement = statement
        held = f"t SET w = pg_backend_pid() WHERE id = {dice.choice([1, 2, self.size])}"
        self._writer = f"UPDATE {'state SET w = 1' if family == 'state' and dice.chance(30) else held}"

    def _call(self, template: Template, family: str, kind: str) -> str:
        """An expression of `x`."""
        dice = self._dice
        names = [name for name, effect in EFFECTS.items() if effect.commutes or template.is_ordered]
        names = [name for name in names if name not in template.without and (EFFECTS[name].only_reads or kind != "=")]
        names = [name for name in names if self.size < LARGE or name not in _QUADRATIC]
        related = [name for name in names if EFFECTS[name].family == family]
        name = dice.choice(related if related and dice.chance(85) else names)
        keys = [key for key in _DISGUISES[name] if {key, f"{name}_{key}"}.isdisjoint(template.without)]
        key = dice.choice([key for key in keys if key in _COMMON] if dice.chance(50) else keys)
        self._used.append((name, key))
        return _DISGUISES[name][key][0]

    def _filled(self, text: str) -> str:
        dice = self._dice

        def fill(slot: re.Match[str]) -> str:
            call, argument = self._calls.get(slot["name"]), slot["argument"]
            value = re.sub(r"(?<![.\w])x\b", f"({argument})", call) if call else f"({argument})"
            if slot["kind"] in ":=":
                return value
            if slot["kind"] == "!":
                return f"{value} % {dice.choice([5, 50, 5000])} <> 4" if call else f"{value} IS NOT NULL"
            condition = f"{value} % {dice.choice([2, 3, 3])} <> {dice.choice([0, 0, 1])}" if call else f"{value} <> 7"
            if slot["kind"] == "&" and dice.chance(50):
                parts = [dice.choice(GUARDS).format(argument), condition]
                return " AND ".join(parts if dice.chance(70) else parts[::-1])
            return condition

        keys = range(self.size + 1, 2 * self.size + 1) if text.startswith("COPY") else ()
        data = {"rows": "".join(f"{key}\n" for key in keys), "pairs": "".join(f"{key}\t{key}\n" for key in keys)}
        return SLOT.sub(fill, text).format(n=self.size, limit=dice.choice([1, 2, self.size // 2 + 1]), **data)

    def steps(self, *, contested: bool) -> list[Step]:
        """They may leave a transaction open."""
        families = [_FAMILIES[family] for family in dict.fromkeys(EFFECTS[name].family for name, _ in self._used)]
        begin, reset = ["BEGIN"] * self._in_block, [reset for reset, _ in families]
        first = [self.setup, *begin, *reset] if self.commits else [*begin, self.setup, *reset]
        role = ["SET ROLE member"] * ("POLICY" in self.setup)
        statement = Contested(self.statement, self._writer) if contested else self.statement
        shown = ["SELECT id, a, b FROM t", *(f"TABLE {name}" for name in "oc" if self._names(name))]
        shown += [query for _, queries in families for query in queries]
        steps = [*first, *role, statement, *["RESET ROLE"] * len(role), *shown]
        return [step for step in steps if step]

    def _names(self, table: str) -> bool:
        return bool(re.search(rf"(INTO|TABLE|COPY) {table}\b", f"{self.setup} {self.statement}"))

    def needs(self) -> list[str]:
        """The statements that the steps need in an empty database."""
        made = []
        for name, key in self._used:
            own = _DISGUISES[name][key][1]
            made += [_DISGUISES[name][base][1] for base in ("sql", "plpgsql") if f"{name}_{base}" in own] + [own]
        return [*tables(self.size)[2:], _SEQUENCE, *filter(None, dict.fromkeys(made))]
