"""Groups the statements of a log for a rehearsal, in bounded memory.

Statements that differ only in their values form a *kind*. A few *samples* of each kind are kept for replay.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from xxhash import xxh3_64_intdigest

from shardforge.errors import QueryError
from shardforge.migration.rehearsal.logs import Entry
from shardforge.migration.rehearsal.sessions import LoggedSession
from shardforge.sql.parse import parse
from shardforge.sql.parse.libpg_query import fingerprint

GREETING: Final = "SET application_name = 'shardforge migrate'"
KINDS_MAX: Final = 20_000
_SAMPLE_BYTES_MAX: Final = 256 << 20
_SESSIONS_MAX: Final = 20_000
_TOOL_PREFIXES: Final = (
    GREETING,
    "SET datestyle = ISO; SET intervalstyle = postgres; SET extra_float_digits = 3;",
    "SELECT pg_catalog.set_config('search_path', '', false)",
)
"""The first statements sent by this command, by a subscription, and by PostgreSQL's client programs."""
_STATEMENT: Final = re.compile(r"(?:duration: [\d.]+ ms  )?(?:statement|execute (?!fetch from ).*?): ")
_PARAMETER: Final = re.compile(r"\$\d+ = (?:NULL|'((?:[^']++|'')*+)')")
_CONNECTED: Final = re.compile(r"connection authorized: user=\S+ database=(\S+)")
_PLAIN: Final = re.compile(r"\s*(?:select|insert|update|delete|with)\b[^;]*+[;\s]*", re.IGNORECASE)


class Sample(NamedTuple):
    """One statement, with the parameters, user and settings that it ran with."""

    text: str
    parameters: tuple[str | None, ...] = ()
    user: str = ""
    settings: tuple[tuple[str, str], ...] = ()
    types: tuple[int, ...] = ()
    """The types of the parameters, where the server cannot infer them."""


@dataclass(slots=True)
class Kind:
    """The statements that differ only in their values."""

    calls: int = 0
    samples: dict[int, Sample] = field(default_factory=dict)
    """The samples with the smallest hashes. They are therefore distinct, spread over the log, and reproducible."""


class Workload:
    """The statements that the application has sent to one database."""

    def __init__(self, database: str, samples_max: int) -> None:
        self.kinds: dict[int, Kind] = {}
        self.unreadable = 0
        self.left_out = 0
        """The number of statements that were skipped because a limit left no room for their kind."""
        self._database, self._samples_max = database, samples_max
        self._sessions: OrderedDict[str, LoggedSession] = OrderedDict()
        self._bytes = 0

    def add(self, entry: Entry) -> None:
        """Process the next log entry."""
        if entry.severity != "LOG":
            return
        if connected := _CONNECTED.match(entry.message):
            self._sessions.pop(entry.session, None)
            if entry.session:  # any role can forge this message with RAISE LOG, so its user is not trusted
                self._session(entry._replace(database=connected[1]))
        elif entry.message.startswith("disconnection: "):
            self._sessions.pop(entry.session, None)
        elif found := _STATEMENT.match(entry.message):
            session, text = self._session(entry), entry.message[found.end() :]
            if text.startswith(_TOOL_PREFIXES) or entry.application in ("pg_dump", "shardforge migrate"):
                session.is_tool = bool(entry.session)
            elif not session.is_tool and session.database in ("", self._database):
                try:
                    self._message(session, text, _parameters(entry.detail))
                except QueryError, RecursionError, UnicodeError:
                    self.unreadable += 1

    def _session(self, entry: Entry) -> LoggedSession:
        session = self._sessions.pop(entry.session, None)
        if session is None or entry.user not in ("", session.user) or entry.database not in ("", session.database):
            session = LoggedSession(entry.user, entry.database)
        self._sessions[entry.session] = session
        if len(self._sessions) > _SESSIONS_MAX:
            self._sessions.popitem(last=False)
        return session

    def _message(self, session: LoggedSession, text: str, parameters: tuple[str | None, ...]) -> None:
        if _PLAIN.fullmatch(text) and "set_config" not in text.lower() and "\0" not in text:  # most need no parse tree
            self._count(Sample(text.strip(), parameters, session.user, session.settings))
            return
        for statement in parse(text):
            settings = session.settings
            if replayed := session.follow(statement, parameters):
                self._count(Sample(replayed.strip(), parameters, session.user, settings))
        session.end_message()

    def _count(self, sample: Sample) -> None:
        key, text = fingerprint(sample.text), repr(sample)
        if key is None:
            self.unreadable += 1
            return
        fits = self._bytes + len(text) <= _SAMPLE_BYTES_MAX
        if key not in self.kinds and not (fits and len(self.kinds) < KINDS_MAX):
            self.left_out += 1
            return
        kind = self.kinds.setdefault(key, Kind())
        kind.calls += 1
        if fits and kind.samples.setdefault(xxh3_64_intdigest(text.encode()), sample) is sample:
            self._bytes += len(text)
            if len(kind.samples) > self._samples_max:
                self._bytes -= len(repr(kind.samples.pop(max(kind.samples))))


def _parameters(detail: str) -> tuple[str | None, ...]:
    if not detail.startswith(("parameters: ", "Parameters: ")):
        return ()
    return tuple(found[1] and found[1].replace("''", "'") for found in _PARAMETER.finditer(detail))
