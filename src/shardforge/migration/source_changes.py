"""Reads the source's changes since the last comparison from a dedicated replication slot.

`comparison` uses them to recheck only the rows that have changed. For a table with a key, the changed keys are
collected. For a table without a key, the effect of each transaction on the table's digest (the sum of its row hashes)
is collected instead.

The slot uses the test_decoding plugin, which needs no publication. It therefore also reports changes that the
subscription never receives, such as updates to a table without a replica identity.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from shardforge.migration.rows import Values, hash_of
from shardforge.migration.servers import Connection
from shardforge.migration.tables import Table
from shardforge.sql.catalog.quoting import quote_literal, quote_qualified

PLUGIN: Final = "test_decoding"
KEYS_MAX: Final = 1_000_000
"""A table with more changed rows than this is compared in full."""

_NAME: Final = r'(?:"[^"]*+")++|\w++'
_TABLE: Final = re.compile(rf"({_NAME})\.({_NAME})")
_HEAD: Final = re.compile(r'table ((?:"[^"]*+"|[^":])++): (\w+):')
_FIELD: Final = re.compile(
    rf""" (?:(old-key|new-tuple):|({_NAME})\[(?:"[^"]*+"|[^":])++:(?:B?((?:'[^']*+')++)|(\S++)))"""
)
_LITERALS: Final = {"null": None, "true": "t", "false": "f"}


class Snapshot(NamedTuple):
    """A snapshot on the source, which determines the transactions that are visible to a reader."""

    end: int
    running: frozenset[int]

    @classmethod
    def of(cls, text: str) -> Snapshot:
        """Parse the text form of a pg_snapshot."""
        _, end, running = text.split(":")
        return cls(int(end), frozenset(int(one) % 2**32 for one in running.split(",") if one))

    def sees(self, transaction: int) -> bool:
        """Whether a transaction is visible. The WAL has only the low 32 bits of a transaction ID."""
        return 0 < (self.end - transaction) % 2**32 < 2**31 and transaction not in self.running


class Change(NamedTuple):
    """One line of the plugin's output."""

    tables: list[str]
    action: str
    old: Values
    new: Values


def parse(line: str) -> Change:
    """Parse a row change. The old row omits its NULL columns, and is empty if it was not logged."""
    head = _HEAD.match(line)
    assert head is not None, "the query selects no other lines"
    old: dict[str, str | None] = {}
    new: dict[str, str | None] = {}
    row = old if head[2] == "DELETE" else new
    for part, column, text, word in _FIELD.findall(line, head.end()):
        name = _unquoted(column)
        if part:
            row = old if part == "old-key" else new
        elif text:
            row[name] = text[1:-1].replace("''", "'")
        else:
            row[name] = old.get(name) if word == "unchanged-toast-datum" else _LITERALS.get(word, word)
    return Change([quote_qualified(*map(_unquoted, names)) for names in _TABLE.findall(head[1])], head[2], old, new)


def _unquoted(name: str) -> str:
    return name[1:-1].replace('""', '"') if name.startswith('"') else name


@dataclass(slots=True)
class TableChanges:
    """The changes that a set of transactions made to one table."""

    keys: set[tuple[str, ...]] = field(default_factory=set)
    growth: dict[int, int] = field(default_factory=dict)
    """For a table without a key, the amount that each transaction added to its digest, in commit order."""
    unknown: bool = False
    """Whether there are changes that neither `keys` nor `growth` accounts for."""

    def add(self, table: Table, transaction: int, change: Change) -> None:
        """Record a change."""
        _, action, old, new = change
        if action == "TRUNCATE" or len(self.keys) + len(self.growth) > KEYS_MAX:
            self.unknown = True
        elif (key := table.key) is not None:
            for row in filter(None, (old, new)):
                values = tuple(value for column in key.columns if (value := row.get(column.name)) is not None)
                self.keys.add(values)
                self.unknown |= len(values) < len(key.columns)
            self.unknown |= not (old or new)  # the table had a different replica identity at the time
        elif action == "INSERT" or table.identity == "f":
            added = 0 if action == "DELETE" else hash_of(table.written, new)
            removed = 0 if action == "INSERT" else hash_of(table.written, old)
            self.growth[transaction] = self.growth.get(transaction, 0) + added - removed
        else:
            self.unknown = True


class SourceChanges:
    """The slot's changes by table, split into those that a snapshot sees (`seen`) and those after it (`later`)."""

    def __init__(self) -> None:
        self.seen: dict[str, TableChanges] = defaultdict(TableChanges)
        self.later: dict[str, TableChanges] = defaultdict(TableChanges)
        self.position = ""
        """The LSN up to which the snapshot sees every commit."""

    def read(self, source: Connection, slot: str, tables: Mapping[str, Table], last: Snapshot, now: Snapshot) -> None:
        """Read all changes that are not visible in the `last` snapshot, without advancing the slot."""
        query = f"""COPY (SELECT lsn, xid, data FROM pg_logical_slot_peek_changes({quote_literal(slot)}, NULL, NULL)
            WHERE data LIKE 'table %' OR data LIKE 'COMMIT%') TO STDOUT"""
        sees_all = True
        with source.cursor().copy(query.encode()) as copy:
            for position, number, line in copy.rows():
                transaction = int(number)
                if line.startswith("COMMIT"):
                    sees_all = sees_all and now.sees(transaction)
                    self.position = position if sees_all else self.position
                elif not last.sees(transaction):
                    change, found = parse(line), self.seen if now.sees(transaction) else self.later
                    for name in tables.keys() & change.tables:
                        found[name].add(tables[name], transaction, change)
