"""The messages between a node and its workers. Loads neither numpy nor pyarrow, which takes a moment. PURE."""

from __future__ import annotations

import enum
from typing import Final, NamedTuple, NoReturn

import msgspec

from shardforge.sql.catalog.descriptors import ForeignKey, Index, Table
from shardforge.sql.stored.reg_values import UNCHANGED, RegMap
from shardforge.sql.types.base import TypeSettings, has_ascii_ctype, reported_version, revision_of
from shardforge.sql.types.xml import option_of

READS_A_SEEK: Final = 50
"""A worker reads so many keys in their order while it would seek one."""
FINGERPRINT: Final = "h"
"""The name of the column of fingerprints: see `columns`."""
PAGE_HEAD_BYTES: Final = 8
"""In a file of fetched pages, each page follows its length."""

type Numbers = dict[int, list[tuple[int, int, int]]]
"""By column id, a block's values of the columns that have a number in each row, as ranges: (first, step, count)."""


class NoSessionError(Exception):
    """Code in a worker has asked for something that only a session has. The session then does that work."""


class Settings(msgspec.Struct):
    """The session's settings that a worker knows. Asking for another one raises NoSessionError, so none is guessed."""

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
    """It would grow with a change, and a worker makes none."""

    def get(self, name: str) -> str:
        """The value of a setting that is read by its name."""
        if name not in self.named:
            raise NoSessionError(name)
        return self.named[name]

    def __getattr__(self, name: str) -> NoReturn:
        raise (AttributeError if name.startswith("__") else NoSessionError)(name)


def settings_of(settings: TypeSettings, transaction_us: int | None, statement_us: int = 0) -> Settings:
    """What a worker is told of a session's settings and times."""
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
    """How fields are told apart."""

    csv: bool
    delimiter: str
    null: str
    quote: str
    line_end: str
    """How the first line ends, and so every line: a newline, with or without a carriage return before it."""
    binary: bool = False
    """Whether tuples of the binary format stand for the lines; then nothing above counts."""


class MadeFile(NamedTuple):
    """A sorted file, with the first and the last user key in it."""

    path: str
    first: bytes
    last: bytes


class Twice(NamedTuple):
    """A row whose key another one has had: both numbers, from 0 on."""

    first: int
    second: int


class Seen(NamedTuple):
    """Keys of an index that must be there once."""

    path: str
    """The file that has them."""
    ranges: list[tuple[bytes, bytes]]
    """The first and the last of each run."""
    doubtful: bool
    """Whether one of them is surely there twice."""


class Sent(msgspec.Struct, frozen=True):
    """The rows that a client sends."""

    table: Table
    """Theirs."""
    columns: tuple[int, ...]
    """The ids of those that are given, in the order of the fields."""
    constants: bytes
    """A stored row with the values of the other columns, except those that get `Numbers`."""
    form: TextFormat
    header: bool
    settings: Settings
    enums: dict[int, dict[str, float]]


class LoadRequest(msgspec.Struct, frozen=True, tag=True):
    """COPY FROM into a table that nobody else can name."""

    sent: Sent
    folder: str
    plain: bool
    """Make files for engines in memory."""


class EncodeRequest(msgspec.Struct, frozen=True, tag=True):
    """COPY FROM into any other table: what is stored is made, and somebody else sees to it that it may be."""

    sent: Sent
    folder: str
    plain: bool
    """Make files for engines in memory."""


class Portion(msgspec.Struct, frozen=True):
    """Some rows as they are stored, and their entries in the indexes that are `plain`."""

    keys: list[bytes]
    rows: list[bytes]
    unique: list[tuple[bytes, int]]
    """Entries that must not be another row's, each with the place of its row."""
    others: list[tuple[bytes, int]]


class Reading(enum.Enum):
    """The outcome of reading a block of lines."""

    MADE = "made"
    LEFT = "somebody else has to read these lines"
    OVER = "and all that follows"


class Encoded(msgspec.Struct, frozen=True):
    """A block of lines."""

    portions: list[Portion]
    """Its rows, if they could be read."""
    data: bytes
    """The lines."""
    line: int
    """How many came before them."""
    reading: Reading
    kept: bool = False
    """Whether the worker keeps the rows too, to make files of them."""


class ShardCopy(NamedTuple):
    """The stored versions of some keys of one shard, where a worker can read them."""

    path: str
    """The folder of an engine's copy, or a file of the pages that another node has sent."""
    start: bytes
    end: bytes
    """An engine may hold other keys too, around a split or a merge. They do not count."""


class Formula(msgspec.Struct, frozen=True):
    """Expressions over a table's rows: see `formulas`."""

    columns: tuple[tuple[int, int], ...]
    """The attnum and the type of each column that they read."""
    packed: bytes
    """Empty if only a session can evaluate them."""


class CopyRequest(msgspec.Struct, frozen=True, tag=True):
    """Stored rows of `old`, read from copies of engines, become rows and entries of `new`."""

    copies: tuple[ShardCopy, ...]
    """They stand in the order of their keys."""
    old: Table
    new: Table
    indexes: tuple[int, ...]
    """Key numbers of the indexes to write; empty: all, the rows included."""
    spans: tuple[tuple[bytes, bytes], ...]
    """Where the keys of the rows are."""
    timestamp: int
    """The timestamp at which the rows are read."""
    folder: str
    plain: bool
    formulas: dict[int, Formula]
    """The expressions and predicates of the indexes that have some, by key number."""
    settings: Settings


class Refers(msgspec.Struct, frozen=True):
    """A foreign key, and the unique index that has the referenced keys."""

    key: ForeignKey
    target: Table
    index: Index
    copies: tuple[ShardCopy, ...] = ()
    """Copies of the index's entries. Without them, the node looks up each distinct key."""
    rows: int = 0
    """About how many entries there are."""


class CheckRequest(msgspec.Struct, frozen=True, tag=True):
    """Stored rows of a table, read from copies of engines, are tested against a constraint."""

    copies: tuple[ShardCopy, ...]
    table: Table
    spans: tuple[tuple[bytes, bytes], ...]
    timestamp: int
    """The timestamp at which the rows are read, and those that they refer to."""
    formula: Formula
    """The columns that are read, and the rule about them unless one of the last two fields has it."""
    settings: Settings
    not_null: bool
    refers: Refers | None


class Suspects(msgspec.Struct, frozen=True):
    """The next rows that such a job could not clear, with the columns of its formula only."""

    rows: list[bytes]
    done: bool


class ColumnsRequest(msgspec.Struct, frozen=True, tag=True):
    """Stored rows of a table, read from copies of engines, become Arrow columns."""

    copies: tuple[ShardCopy, ...]
    table: Table
    columns: tuple[int, ...]
    spans: tuple[tuple[bytes, bytes], ...]
    since: int
    """Of rows that are no newer, only the fingerprints are wanted."""
    timestamp: int
    """The timestamp at which the rows are read."""
    folder: str


class PagesRequest(msgspec.Struct, frozen=True, tag=True):
    """The versions of a backup, read from the copy of an engine, become pages."""

    path: str
    start: bytes
    end: bytes
    """These two are keys of the engine."""
    behind: bytes
    """The cursor behind the last page."""
    key: bytes
    """The user key at which `start` lies."""
    decided: bytes
    """A key whose newest version up to `since` lies before `start`; empty: there is none."""
    after: int
    since: int
    until: int
    """These three say which versions are wanted, as in `history.Wanted`."""
    page_bytes: int


class Packed(msgspec.Struct, frozen=True):
    """A page of such a job."""

    data: bytes
    """Compressed; empty if the page has no pair."""
    count: int
    first: bytes
    last: bytes
    behind: bytes
    """The engine's last key that was looked at, or the request's `behind` for the last page."""


class RestoreRequest(msgspec.Struct, frozen=True, tag=True):
    """Pages of a backup's rows become sorted files of restored tables."""

    tables: tuple[tuple[Table, Table], ...]
    """Each table as it was, and as it is to be."""
    types: dict[int, int]
    """The new oids that rows may hold, by their old ones."""
    folder: str
    plain: bool
    left_out: frozenset[tuple[int, int]] = frozenset()
    """The indexes of those tables whose pairs are not wanted, as `Keys` takes them."""
    regs: RegMap = UNCHANGED


class Renumbered(msgspec.Struct, frozen=True):
    """A page that such a job has taken."""

    count: int
    span: tuple[bytes, bytes] | None
    """The first and the last new key; None: the page has no row that is wanted."""
    large: list[tuple[bytes, bytes]]
    """The rows that get into no file, because an engine stores them in pieces."""
    fault: str = ""
    """Why the page cannot be read."""


class DigestRequest(msgspec.Struct, frozen=True, tag=True):
    """The copy of an engine is digested, to be compared with other replicas."""

    path: str


class Gathered(msgspec.Struct, frozen=True):
    """The next Arrow files of such a job; "" where there is none."""

    added: str = ""
    """The newer rows."""
    kept: str = ""
    """The fingerprints of the others."""
    newest: int = 0
    """The timestamp of the last change among all rows that were read so far."""
    done: bool = False
    unfit: int | None = None
    """A column with a value that Arrow cannot hold. The job takes no more."""


class Progress(msgspec.Struct, frozen=True):
    """How far a job has come."""

    rows: int
    """Rows gathered so far, all runs together."""
    full: bool
    """Whether the run has to be written before the job goes on."""
    done: bool = False
    """Whether there is nothing more to gather."""
    left: bytes = b""
    """The lines of a load that are left to another reader, and all that follow them. The job takes no more."""
    lines: int = 0
    """Lines before those, a header included."""
    doubtful: bool = False
    """Whether one of the stored rows cannot be in the new table."""
    last: bytes = b""
    """The bound of a copy of stored rows: no later key has been gathered."""
    asked: tuple[int, list[bytes]] | None = None
    """The key number of an index, and rows for which the node has to evaluate its formula before the job goes on."""


class Sorted(msgspec.Struct, frozen=True):
    """A run that can be written."""

    spans: list[tuple[bytes, bytes]]
    """The first and the last key in each index."""
    twice: Twice | None
    """A key that is surely there twice."""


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
