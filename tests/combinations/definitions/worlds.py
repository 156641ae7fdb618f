"""What a seed stands for: a subject, a definition, later DDL, and the session that uses the definition then."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from string import Template
from typing import NamedTuple

from tests.combinations.definitions.kinds import COLUMNS, KINDS
from tests.combinations.definitions.subjects import SUBJECTS, Named
from tests.combinations.schemas import Dice

FUTURES = 20
"""This many seeds in a row share a definition."""
AUTHOR = "SET search_path = home; SET TimeZone = 'Asia/Tokyo'; SET DateStyle = 'ISO, DMY'"
MIGRATOR = "SET search_path = renamed, home, hidden, public; SET TimeZone = 'UTC'; SET DateStyle = 'ISO, MDY'"
_USER_SETTINGS = {
    "search_path": ["away", "away", "away, pg_catalog", "''", "home"],
    "TimeZone": ["'America/New_York'", "'Asia/Kolkata'"],
    "DateStyle": ["'ISO, MDY'", "'SQL, MDY'", "'German'"],
    "IntervalStyle": ["postgres", "sql_standard"],
}

_RENAME_SCHEMA = "ALTER SCHEMA home RENAME TO renamed"
_RENAME_TABLE = "ALTER TABLE $t RENAME TO ${d}_renamed"
_MOVE_TABLE = "ALTER TABLE $t SET SCHEMA public"
COMMON_CHANGES = (
    _RENAME_SCHEMA,
    f"{_RENAME_SCHEMA}; ALTER SCHEMA away RENAME TO home",
    _RENAME_TABLE,
    f"{_RENAME_TABLE}; CREATE TABLE ${{d}}_table (id int, n int)",
    _MOVE_TABLE,
    'ALTER TABLE $t RENAME v TO "the Value"',
    "ALTER TABLE $t RENAME n TO m; ALTER TABLE $t ADD n int DEFAULT 2",
    "ALTER TABLE $t RENAME result TO outcome",
    "ALTER TABLE $t ADD given int DEFAULT 0, ADD wanted int",
    "ALTER TABLE $t ADD ${d}_table int, ADD new int, ADD old int, ADD excluded int",
    "ALTER TABLE $t RENAME CONSTRAINT ${d}_key TO ${d}_primary",
    "ALTER TABLE $t ALTER n TYPE bigint",
    "ALTER TABLE $t DROP spare CASCADE; ALTER TABLE sample DROP spare CASCADE",
    "ALTER TABLE $t DROP v",
    "ALTER TABLE $t DROP v CASCADE",
    "DROP TABLE $t",
)


def lines_of(text: str) -> list[str]:
    return [line.strip() for line in text.splitlines() if line.strip()]


def _filled(text: str, **values: str) -> str:
    return Template(text).safe_substitute(values)


def _names_in(text: str) -> set[str]:
    return set(re.findall(r"\b[a-z_]+\b|===|!!", text))


class Definition(NamedTuple):
    name: str
    kind: str
    term: str
    made: str
    first_seed: int

    def spelled(self, text: str, earlier: Sequence[str]) -> str:
        """A statement about this definition, with the names that hold after the earlier statements."""
        schema = "renamed" if _RENAME_SCHEMA in earlier else "home"
        table = f"{self.name}_{'renamed' if _RENAME_TABLE in earlier else 'table'}"
        return _filled(text, d=self.name, s=schema, t=f"{'public' if _MOVE_TABLE in earlier else schema}.{table}")


class Future(NamedTuple):
    """What happens to a definition. A statement with $d or $t runs once for each definition."""

    number: int
    statements: Sequence[str]
    session: str


PRESENT = Future(0, (), "SET LOCAL ROLE member")


class World:
    """A subject's objects in the schema `home`, and their namesakes in `away`. Users have no right to `hidden`."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._subject = SUBJECTS[name]
        self._named = [one for one in self._subject.objects if isinstance(one, Named)]
        self.terms = lines_of(self._subject.terms)
        self.own_changes = lines_of(self._subject.changes)
        self.object_changes = [change for one in self._named for change in one.changes()]

    def setup(self) -> list[str]:
        subject = self._subject
        rows = ", ".join(f"(0, {i + 1}, {i % 3 + 1}, '{value}')" for i, value in enumerate(subject.values * 2))
        return [
            "CREATE SCHEMA home; CREATE SCHEMA away; CREATE SCHEMA hidden; GRANT USAGE ON SCHEMA home, away TO PUBLIC",
            *(f"ALTER DEFAULT PRIVILEGES GRANT ALL ON {what} TO PUBLIC" for what in ("TABLES", "SEQUENCES")),
            "SET search_path = away",
            *(one.made(namesake=True) for one in self._named),
            AUTHOR,
            *(one.made(namesake=False) if isinstance(one, Named) else one for one in subject.objects),
            "CREATE FUNCTION skip_row() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'",
            f"CREATE TABLE sample ({_filled(COLUMNS, type=subject.type)}); INSERT INTO sample VALUES {rows}",
        ]

    def definition(self, seed: int, kind: str, term: str) -> Definition:
        form, subject, name = KINDS[kind], self._subject, f"d{seed}"
        if term.startswith(("SELECT", "WITH")):
            query, test = term, f"md5(ARRAY(SELECT q::text COLLATE \"C\" FROM ({term}) q ORDER BY 1)::text || $n) < '8'"
        else:
            query, test = f"SELECT id, v, {term} AS holds FROM $t", term
        made = _filled(_filled(f"{form.table};\n{form.made}", query=query, test=test), **form.operands)
        constant = f"('{subject.values[0]}'::{subject.type})"
        made = _filled(made, d=name, t=f"{name}_table", type=subject.type, constant=constant)
        return Definition(name, kind, term, made, seed)

    def candidates(self, seed: int, kinds: Sequence[str]) -> Iterator[Definition]:
        """Definitions in a random order. PostgreSQL refuses some, such as an index with a subquery."""
        dice = Dice(f"definition {seed}")
        cycle, place = divmod(seed // FUTURES, len(kinds))
        order = Dice(cycle).sample(kinds, len(kinds))  # the kinds take turns, so a world has nearly all
        for kind in order[place:] + order[:place]:
            for term in dice.sample(self.terms, len(self.terms)):
                if "$row" not in term or "row" in KINDS[kind].operands:
                    yield self.definition(seed, kind, term)

    def future(self, seed: int, number: int, alone: Definition | None = None) -> Future:
        """One to three changes. For a definition that is alone, they prefer what it names, and what it may forbid."""
        dice = Dice(f"future {seed} {number}")

        def weight(change: str) -> float:
            refusable = re.search(r"DROP(?!.*CASCADE)|ALTER \w+ TYPE", change)
            if alone is None:  # a drop leaves little to compare, and a change of every table is costly
                return (0.3 if "DROP" in change else 1) * (0.3 if "$t" in change else 1)
            return (3 if refusable else 1) * (8 if _names_in(change) & _names_in(alone.term) else 1)

        own, of_objects = self.own_changes, self.object_changes
        pools = [pool for pool in (own, own + of_objects, of_objects, COMMON_CHANGES) if pool]
        chosen = [dice.choices(pool, map(weight, pool))[0] for pool in dice.choices(pools, k=dice.randint(1, 3))]
        statements = dict.fromkeys(statement for change in chosen for statement in change.split("; "))
        settings = [f"SET LOCAL {name} = {dice.choice(values)}" for name, values in _USER_SETTINGS.items()]
        return Future(number, list(statements), "; ".join([PRESENT.session, *settings]))
