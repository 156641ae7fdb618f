"""Defines the messages between a node and the worker processes that run its bulk jobs. PURE.

Each `Request` starts one kind of job, and most other classes are the results of that job's methods. This module avoids
importing numpy and pyarrow, which is slow.

A *run* is the batch of keys that a worker sorts in memory at once. An engine's *copy* is a storage engine checkpoint
that the worker reads. The *row-by-row reader* is the session's general COPY parser, to which a worker leaves the data
that it cannot parse. In a request, `plain` means that files are written in the format of in-memory engines.
"""

from __future__ import annotations

import enum
from typing import Final, NamedTuple, NoReturn

import msgspec

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.stored.reg_values import UNCHANGED, RegMap
from shardforge.sql.types.base import TypeSettings, has_ascii_ctype, reported_version, revision_of
from shardforge.sql.types.xml import option_of

READS_A_SEEK: Final = 50
"""The number of keys that a worker can read sequentially in the time of one seek."""
FINGERPRINT: Final = "h"
"""The name of the Arrow column with each row's fingerprint, a hash of its key and timestamp (see `columns`)."""
PAGE_HEAD_BYTES: Final = 8
"""The size of the length prefix of each page in a file of fetched pages."""

type Numbers = dict[int, list[tuple[int, int, int]]]
"""The sequence values allocated for a block, by column id, as (first, step, count) ranges."""


class NoSessionError(Exception):
    """Raised when code in a worker needs something that only a session has. The session then does that work."""


class Settings(msgspec.Struct):
    """The session settings that a worker receives. Reading any other raises NoSessionError, so none is guessed."""

    timezone: str
    datestyle: str
    intervalstyle: str
    extra_float_digits: int
    bytea_output: str
    client_encoding: str
    transaction_us: int | None
    statement_us: int
    postgresql_version: int
    revision: int
    ascii_ctype: bool
    named: dict[str, str]
    version: int = 0
    """The settings' change counter. It is constant, because a worker changes no settings."""

    def get(self, name: str) -> str:
        """Look up a setting by name."""
        if name not in self.named:
            raise NoSessionError(name)
        return self.named[name]

    def __getattr__(self, name: str) -> NoReturn:
        raise (AttributeError if name.startswith("__") else NoSessionError)(name)


def settings_of(settings: TypeSettings, transaction_us: int | None, statement_us: int = 0) -> Settings:
    """Extract the settings and timestamps that a worker needs from a session."""
    return Settings(
        settings.timezone,
        settings.datestyle,
        settings.intervalstyle,
        settings.extra_float_digits,
        settings.bytea_output,
        settings.client_encoding,
        transaction_us,
        statement_us,
        reported_version(settings),
        int(revision_of(settings)),
        has_ascii_ctype(settings),
        {"xmloption": option_of(settings, "xmloption")},
    )


class TextFormat(msgspec.Struct, frozen=True):
    """The format options of a COPY that determine how fields are delimited."""

    csv: bool
    delimiter: str
    null: str
    quote: str
    line_end: str
    """The terminator of the first line, and therefore of every line: LF or CRLF."""
    binary: bool = False
    """Whether the data is in the binary format, in which case the fields above are ignored."""


class MadeFile(NamedTuple):
    """A sorted file, with the first and the last user key in it."""

    path: str
    first: bytes
    last: bytes


class Twice(NamedTuple):
    """Two rows with the same unique key, by their zero-based row numbers."""

    first: int
    second: int


class Seen(NamedTuple):
    """Describes the unique keys that a job has seen for one index, so that another job can check for duplicates."""

    path: str
    """The file that contains the keys."""
    ranges: list[tuple[bytes, bytes]]
    """The first and the last key of each run."""
    doubtful: bool
    """Whether a duplicate is already known to exist."""


class Sent(msgspec.Struct, frozen=True):
    """Describes the rows that a client sends in a COPY."""

    table: Table
    """The target table."""
    columns: tuple[int, ...]
    """The ids of the columns that the client supplies, in field order."""
    constants: bytes
    """A stored row with the values of the other columns, except those that get `Numbers`."""
    form: TextFormat
    header: bool
    settings: Settings
    enums: dict[int, dict[str, float]]


class LoadRequest(msgspec.Struct, frozen=True, tag=True):
    """Requests a COPY FROM into a table that no other session can access."""

    sent: Sent
    folder: str
    plain: bool
    """Whether to write files for in-memory engines."""


class EncodeRequest(msgspec.Struct, frozen=True, tag=True):
    """Requests a COPY FROM into any other table. The worker only encodes rows, and the session checks constraints."""

    sent: Sent
    folder: str
    plain: bool
    """Whether to write files for in-memory engines."""


class Portion(msgspec.Struct, frozen=True):
    """A batch of encoded rows, and their entries in the indexes that depend only on column values (`Index.plain`)."""

    keys: list[bytes]
    rows: list[bytes]
    unique: list[tuple[bytes, int]]
    """The entries that must be unique, each with the index of its row."""
    others: list[tuple[bytes, int]]
    """The entries that need not be unique, in the same form."""


class Reading(enum.Enum):
    """The outcome of parsing a block of lines.

    MADE means that it was parsed. With LEFT, the row-by-row reader must parse this block, and with OVER all later data
    too.
    """

    MADE = "made"
    LEFT = "somebody else has to read these lines"
    OVER = "and all that follows"


class Encoded(msgspec.Struct, frozen=True):
    """The result of encoding a block of lines."""

    portions: list[Portion]
    """The block's rows, if they could be parsed."""
    data: bytes
    """The original lines."""
    line: int
    """The number of lines before this block."""
    reading: Reading
    kept: bool = False
    """Whether the worker also buffers the rows, to write them as files later."""


class ShardCopy(NamedTuple):
    """A copy of the stored versions in a key range of one shard, which a worker can read."""

    path: str
    """The directory of an engine's copy, or a file of pages fetched from another node."""
    start: bytes
    end: bytes
    """Around a split or a merge, an engine may also hold keys outside this range. They are ignored."""


class Formula(msgspec.Struct, frozen=True):
    """Serialized expressions over a table's rows (see `formulas`)."""

    columns: tuple[tuple[int, int], ...]
    """The attnum and the type of each column that they read."""
    packed: bytes
    """Empty if only a session can evaluate them."""


class CopyRequest(msgspec.Struct, frozen=True, tag=True):
    """Requests that the stored rows of `old` be read from shard copies and written as rows and entries of `new`."""

    copies: tuple[ShardCopy, ...]
    """The copies, in key order."""
    old: Table
    new: Table
    indexes: tuple[int, ...]
    """The key numbers of the indexes to write. If empty, all indexes and the rows themselves are written."""
    spans: tuple[tuple[bytes, bytes], ...]
    """The key spans of the rows."""
    timestamp: int
    """The timestamp at which the rows are read."""
    folder: str
    plain: bool
    formulas: dict[int, Formula]
    """The formulas of the expression indexes and partial indexes, by key number."""
    settings: Settings


class Refers(msgspec.Struct, frozen=True):
    """A foreign key, and the unique index that contains the referenced keys."""

    key: ForeignKey
    target: Table
    index: Index
    copies: tuple[ShardCopy, ...] = ()
    """Copies of the index's entries. Without them, the node looks up each distinct key."""
    rows: int = 0
    """The estimated number of entries."""


class CheckRequest(msgspec.Struct, frozen=True, tag=True):
    """Requests that a table's stored rows be read from shard copies and checked against a constraint."""

    copies: tuple[ShardCopy, ...]
    table: Table
    spans: tuple[tuple[bytes, bytes], ...]
    timestamp: int
    """The timestamp at which both the rows and the referenced rows are read."""
    formula: Formula
    """The columns to read, and the rule to check unless `not_null` or `refers` specifies it."""
    settings: Settings
    not_null: bool
    refers: Refers | None


class Suspects(msgspec.Struct, frozen=True):
    """The next rows that a check job could not prove valid, with only the columns of its formula."""

    rows: list[bytes]
    done: bool


class ColumnsRequest(msgspec.Struct, frozen=True, tag=True):
    """Requests that a table's stored rows be read from shard copies and converted to Arrow columns."""

    copies: tuple[ShardCopy, ...]
    table: Table
    columns: tuple[int, ...]
    spans: tuple[tuple[bytes, bytes], ...]
    since: int
    """For rows no newer than this timestamp, only the fingerprints are needed."""
    timestamp: int
    """The timestamp at which the rows are read."""
    folder: str


class PagesRequest(msgspec.Struct, frozen=True, tag=True):
    """Requests that the versions for a backup be read from an engine's copy and packed into pages."""

    path: str
    start: bytes
    end: bytes
    """`start` and `end` are engine keys."""
    behind: bytes
    """The cursor to return after the last page."""
    key: bytes
    """The user key that corresponds to `start`."""
    decided: bytes
    """A user key whose newest version up to `since` lies before `start`, or empty if there is no such key.

    An earlier page has dealt with that version, so the key's older versions are skipped.
    """
    after: int
    since: int
    until: int
    """`after`, `since` and `until` select the versions, as in `history.Wanted`."""
    page_bytes: int


class Packed(msgspec.Struct, frozen=True):
    """One page of a backup job."""

    data: bytes
    """The compressed page, or empty if it has no pairs."""
    count: int
    first: bytes
    last: bytes
    behind: bytes
    """The last engine key that was examined, or the request's `behind` for the last page."""


class RestoreRequest(msgspec.Struct, frozen=True, tag=True):
    """Requests that pages of a backup's rows be converted into sorted files for the restored tables."""

    tables: tuple[tuple[Table, Table], ...]
    """The (old, new) descriptors of each table."""
    types: dict[int, int]
    """Maps the old oids that rows may contain to the new ones."""
    folder: str
    plain: bool
    left_out: frozenset[tuple[int, int]] = frozenset()
    """The indexes whose entries are skipped, in the form that `Keys` expects."""
    regs: RegMap = UNCHANGED


class Renumbered(msgspec.Struct, frozen=True):
    """The result of decoding one page in a restore job."""

    count: int
    span: tuple[bytes, bytes] | None
    """The first and the last new key, or None if the page has no needed row."""
    large: list[tuple[bytes, bytes]]
    """The rows that are not written to a file, because the engine stores them in pieces."""
    fault: str = ""
    """The error message if the page cannot be read."""


class DigestRequest(msgspec.Struct, frozen=True, tag=True):
    """Requests the digest of an engine's copy, for comparison with other replicas."""

    path: str


class Gathered(msgspec.Struct, frozen=True):
    """The paths of the next Arrow files from a columns job. A path is "" if there is no such file."""

    added: str = ""
    """The rows that are newer than `since`."""
    kept: str = ""
    """The fingerprints of the other rows."""
    newest: int = 0
    """The timestamp of the last change among all rows that were read so far."""
    done: bool = False
    unfit: int | None = None
    """A column with a value that Arrow cannot represent. If set, the job has stopped."""


class Progress(msgspec.Struct, frozen=True):
    """A job's progress report."""

    rows: int
    """The number of rows buffered so far, over all runs."""
    full: bool
    """Whether the run must be written before the job continues."""
    done: bool = False
    """Whether the input is exhausted."""
    left: bytes = b""
    """The lines of a load, from the first unparsed block on, left to the row-by-row reader. The job has stopped."""
    lines: int = 0
    """The number of lines before `left`, including a header."""
    doubtful: bool = False
    """Whether one of the stored rows is invalid for the new table."""
    last: bytes = b""
    """The position of a `Copying` job: no key after this one has been buffered."""
    asked: tuple[int, list[bytes]] | None = None
    """An index's key number, and rows on which the node must evaluate its formula before the job continues."""


class Sorted(msgspec.Struct, frozen=True):
    """Describes a sorted run that is ready to be written."""

    spans: list[tuple[bytes, bytes]]
    """The first and the last key in each index."""
    twice: Twice | None
    """A duplicate key, if one is already known."""


Request = (
    LoadRequest
    | EncodeRequest
    | CopyRequest
    | CheckRequest
    | ColumnsRequest
    | PagesRequest
    | RestoreRequest
    | DigestRequest
)
