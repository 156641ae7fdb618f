"""What the source has changed since the last comparison, as a slot of its own tells it.

The plug-in is test_decoding, because it needs no publication. So it also tells of the changes that the subscription
never gets, such as the updates of a table without a replica identity.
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
"""A table with more changed rows is compared whole."""

_NAME: Final = r'(?:"[^"]*+")++|\w++'
_TABLE: Final = re.compile(rf"({_NAME})\.({_NAME})")
_HEAD: Final = re.compile(r'table ((?:"[^"]*+"|[^":])++): (\w+):')
_FIELD: Final = re.compile(
    rf""" (?:(old-key|new-tuple):|({_NAME})\[(?:"[^"]*+"|[^":])++:(?:B?((?:'[^']*+')++)|(\S++)))"""
)
_WORDS: Final = {"null": None, "true": "t", "false": "f"}


class Snapshot(NamedTuple):
    """The transactions that a reader of the source has seen."""

    end: int
    running: frozenset[int]

    @classmethod
    def of(cls, text: str) -> Snapshot:
        """From the text of a pg_snapshot."""
        _, end, running = text.split(":")
        return cls(int(end), frozenset(int(one) % 2**32 for one in running.split(",") if one))

    def sees(self, transaction: int) -> bool:
        """The log has only the lower 32 bits of a transaction's number."""
        return 0 < (self.end - transaction) % 2**32 < 2**31 and transaction not in self.running


class Change(NamedTuple):
    """One line of the plug-in."""

    tables: list[str]
    action: str
    old: Values
    new: Values


def parse(line: str) -> Change:
    """A change of rows. An old row lacks its NULLs, and is empty if the log does not have it."""
    head = _HEAD.match(line)
    assert head is not None, "other lines are not asked for"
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
            row[name] = old.get(name) if word == "unchanged-toast-datum" else _WORDS.get(word, word)
    return Change([quote_qualified(*map(_unquoted, names)) for names in _TABLE.findall(head[1])], head[2], old, new)


def _unquoted(name: str) -> str:
    return name[1:-1].replace('""', '"') if name.startswith('"') else name


@dataclass(slots=True)
class TableChanges:
    """What some transactions have done to one table."""

    keys: set[tuple[str, ...]] = field(default_factory=set)
    growth: dict[int, int] = field(default_factory=dict)
    """For a table without a key: what each transaction has added to its digest, in the order of the commits."""
    unknown: bool = False
    """Whether rows have changed that neither of them tells."""

    def add(self, table: Table, transaction: int, change: Change) -> None:
        """Note a change."""
        _, action, old, new = change
        if action == "TRUNCATE" or len(self.keys) + len(self.growth) > KEYS_MAX:
            self.unknown = True
        elif (key := table.key) is not None:
            for row in filter(None, (old, new)):
                values = tuple(value for column in key.columns if (value := row.get(column.name)) is not None)
                self.keys.add(values)
                self.unknown |= len(values) < len(key.columns)
            self.unknown |= not (old or new)  # the table has had another identity meanwhile
        elif action == "INSERT" or table.identity == "f":
            added = 0 if action == "DELETE" else hash_of(table.written, new)
            removed = 0 if action == "INSERT" else hash_of(table.written, old)
            self.growth[transaction] = self.growth.get(transaction, 0) + added - removed
        else:
            self.unknown = True


class SourceChanges:
    """The slot's changes by their tables, divided by a snapshot."""

    def __init__(self) -> None:
        self.seen: dict[str, TableChanges] = defaultdict(TableChanges)
        self.later: dict[str, TableChanges] = defaultdict(TableChanges)
        self.position = ""
        """The snapshot sees all commits up to here."""

    def read(self, source: Connection, slot: str, tables: Mapping[str, Table], last: Snapshot, now: Snapshot) -> None:
        """Take all that the `last` comparison has not seen. The slot stays where it is."""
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
