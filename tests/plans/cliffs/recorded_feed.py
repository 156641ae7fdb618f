"""The queries, updates and deletes of recorded applications, over their own tables, which `growing` makes large.

The recordings are not in the repository, because their SQL has its applications' licences. See `recordings`.
"""

from __future__ import annotations

import re
from collections import defaultdict
from pathlib import Path
from typing import Any, NamedTuple

import psycopg
from psycopg.conninfo import make_conninfo

from tests.combinations.schemas import Dice
from tests.plans.cliffs import recordings
from tests.plans.cliffs.cases import Case, Data, Probe, with_a_null
from tests.plans.cliffs.growing import grown
from tests.plans.cliffs.recordings import Sent
from tests.plans.slots import UNKNOWN, Filled

_FIRST_PHASE, _REPEATED_PHASE = "migrations", "later_rounds"
_READS_ROWS = re.compile(r"[\s(]*(SELECT|WITH|UPDATE|DELETE)\b", re.IGNORECASE)
_LEFT_OUT = re.compile(r"\b(pg_\w+|information_schema|nextval|setval|last_value|INSERT)\b|;\s*\w", re.IGNORECASE)
"""Catalogs, scripts, and what needs the defaults or the sequences, which the large tables lack."""
_LITERAL = re.compile(r"'(?:[^']|'')*'(?:::\w+)?|\$?\b\d+(?:\.\d+)?\b")
_TABLE = re.compile(r'\b(?:FROM|JOIN|UPDATE|USING)\s+\(*"?(\w+)|,\s*"?(\w+)"?(?![\w".(])', re.IGNORECASE)
_TABLES = """SELECT relname, quote_ident(relname) FROM pg_class
    WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace"""


class _Application(NamedTuple):
    file: Path
    shapes: list[list[Sent]]
    """The statements that differ only in their values."""


def shapes_of(sent: list[Sent]) -> list[list[Sent]]:
    """The different statements that read a table after the migrations, grouped by their text without values."""
    shapes: dict[str, dict[object, Sent]] = defaultdict(dict)
    for one in sent:
        if one.phase != _FIRST_PHASE and _READS_ROWS.match(one.text):
            shape = re.sub(r"\?(\s*,\s*\?)+", "?", _LITERAL.sub("?", one.text))
            shapes[shape][one.text, one.values] = one
    return [
        list(alike.values())
        for shape, alike in shapes.items()
        if re.search(r"\b(FROM|UPDATE)\b", shape, re.IGNORECASE) and not _LEFT_OUT.search(shape)
    ]


class RecordedFeed:
    """Seeds in a row go through the statements of one application after another, and then begin again."""

    def __init__(self, traces: Path, postgres_dsn: str) -> None:
        self._server, self._dsn = postgres_dsn, make_conninfo(postgres_dsn, dbname="recorded")
        files = sorted(traces.glob("*.jsonl.xz")) if traces.is_dir() else [traces]
        applications = (_Application(file, shapes_of(_sent(file))) for file in files)
        self.statements = [(one, place) for one in applications for place in range(len(one.shapes))]
        if not self.statements:
            raise ValueError(f"{traces} has no recorded statement")
        self._loaded: tuple[Path, Data] | None = None

    def __call__(self, seed: int) -> Case:
        application, place = self.statements[seed % len(self.statements)]
        if self._loaded is None or self._loaded[0] != application.file:
            self._loaded = application.file, self._data(application)
        dice = Dice(f"recorded {seed}")
        first, *again = map(self._filled, dice.sample(alike := application.shapes[place], min(3, len(alike))))
        probe = Probe(first, again=(*again, *with_a_null(dice, first)), is_determined=False)
        return Case(self._loaded[1], (f"{application.file.name.partition('.')[0]} {place}",), lambda _: probe)

    def _data(self, application: _Application) -> Data:
        with psycopg.connect(self._server, autocommit=True) as link:
            link.execute("DROP DATABASE IF EXISTS recorded WITH (FORCE)")
            link.execute("CREATE DATABASE recorded")
        recordings.replay(_sent(application.file), self._dsn)
        with psycopg.connect(self._dsn, autocommit=True) as link:
            tables: dict[str, str] = dict(link.execute(_TABLES).fetchall())
            found = ({a or b for a, b in _TABLE.findall(_unqualified(alike[0].text))} for alike in application.shapes)
            return grown(link, [tables[word] for words in found for word in sorted(words) if word in tables])

    def _filled(self, sent: Sent) -> Filled:
        values = sent.values
        if any(sent.formats):
            with psycopg.connect(self._dsn, autocommit=True) as link:
                values = _as_texts(link, sent)
        texts = tuple(None if value is None else value.decode() for value in values)
        return Filled(_unqualified(sent.text).strip().removesuffix(";"), tuple(map(_type_name, sent.types)), texts)


def _sent(file: Path) -> list[Sent]:
    return list(recordings.statements(file, until=_REPEATED_PHASE))


def _unqualified(text: str) -> str:
    """The search path chooses between the small and the large tables."""
    return re.sub(r"\bpublic\.", "", text)


def _type_name(oid: int) -> str:
    known = psycopg.postgres.types.get(oid)
    return UNKNOWN if known is None else known.name + "[]" * (oid == known.array_oid)


def _as_texts(link: psycopg.Connection[Any], sent: Sent) -> tuple[bytes | None, ...]:
    """PostgreSQL infers the types of the parameters, and converts their binary values."""
    places = range(len(sent.values))
    link.pgconn.prepare(b"", sent.text.encode(), sent.types)
    described = link.pgconn.describe_prepared(b"")
    query = "SELECT " + ", ".join(f"${place + 1}" for place in places)
    result = link.pgconn.exec_params(query.encode(), sent.values, [*map(described.param_type, places)], sent.formats)
    return tuple(result.get_value(0, place) for place in places)
