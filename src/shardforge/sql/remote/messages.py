"""What the client's node asks of the leader about a session's transaction, and what the leader tells it. PURE.

Every message is a msgpack array with room to grow at its end.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Final, TypeAlias

import msgspec

from shardforge.scheduler.sliced import PIECE
from shardforge.sql.session.restorable import Claim, Restorable
from shardforge.txn.coordinator import LockStrength, WaitPolicy

Encoded: TypeAlias = bytes | memoryview

STALE: Final = b""
"""The answer to a step that cannot be taken: the catalog, or the transaction, is not what the asker thinks."""

_STRENGTHS: Final = tuple(LockStrength)
_POLICIES: Final = {policy.value: policy for policy in WaitPolicy}

FIRST: Final = 1
"""A statement begins with the step."""
IN_BLOCK: Final = 2
"""BEGIN has been given."""


class Newest(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The newest committed value of a key, outside a transaction. Answered with `Values`."""

    key: bytes


class Read(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The values of keys as the statement sees them. Answered with `Values`."""

    keys: Sequence[bytes]


class Scan(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The rows of spans, one span after the other. Answered with a `Page`."""

    spans: Sequence[tuple[bytes, bytes]]
    reverse: bool = False
    limit: int | None = None
    """Of the first span, which is then the only one."""


class More(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The next rows of a scan. Answered with a `Page`."""

    scan: int


class Lock(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Lock rows. Answered with `Rows`."""

    keys: Sequence[bytes]
    strength: int
    policy: str
    new: bool = False
    """Whether the policy is `WaitPolicy.NEW`. An older leader knows no such name, and skips this field."""
    existing: bool = False
    """The same for `WaitPolicy.EXISTING`."""
    only_locks: bool = False
    """Whether a strength of 3 is FOR_UPDATE. An older node means UPDATE by it."""

    @staticmethod
    def of(keys: Sequence[bytes], strength: LockStrength, policy: WaitPolicy) -> Lock:
        """The request in words that every version understands."""
        new, existing = policy is WaitPolicy.NEW, policy is WaitPolicy.EXISTING
        name = (WaitPolicy.BLOCK if new or existing else policy).value
        return Lock(keys, min(strength.value, 3), name, new, existing, strength is LockStrength.FOR_UPDATE)

    def meaning(self) -> tuple[LockStrength, WaitPolicy]:
        """The arguments of `of`."""
        strength = LockStrength.UPDATE if self.strength == 3 and not self.only_locks else _STRENGTHS[self.strength]
        return strength, WaitPolicy.NEW if self.new else WaitPolicy.EXISTING if self.existing else _POLICIES[
            self.policy
        ]


class Draw(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Values of a sequence, which the session then has as currval. Answered with `Numbers`."""

    sequence: int
    count: int


class Reserve(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """Row numbers for a table without a primary key, one after the other. Answered with `Numbers`: the first."""

    storage: int
    count: int


class Define(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """The changes of the catalog since a position, all of it for -1. Answered with `Definitions`."""

    since: int


class Hold(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """Take what the step carries, and nothing else. Answered with `True`."""

    queried: bool = False
    """Whether the transaction has run a query, after which its modes must not change."""


class Commit(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """Commit. Answered with whether that happened: a failed block is rolled back."""

    number: int = 0
    """See `Transaction.number`."""


class Rollback(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """Roll back. Answered with `True`."""


class Leave(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """End a transaction that has changed nothing. Not answered."""


class Fail(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """A statement has failed. Not answered."""


class Resume(msgspec.Struct, frozen=True, array_like=True, tag=14):
    """Have the settings and the belongings of a session whose last leader was lost.

    Answered with the `Restorable` that it has then; with `True` by a leader that knows none.
    """

    settings: dict[str, str]
    draws: Sequence[tuple[int, int | bytes]] = ()
    """Of the transaction that is replayed next (`Draws`)."""
    began_us: int = 0
    claim: Claim = Claim()


class Borrow(msgspec.Struct, frozen=True, array_like=True, tag=15):
    """Take what the step carries, and lend tables to the session (`loans`). Answered with whether they are lent."""

    tables: Sequence[int]


Request: TypeAlias = (
    Newest
    | Read
    | Scan
    | More
    | Lock
    | Draw
    | Reserve
    | Define
    | Hold
    | Commit
    | Rollback
    | Leave
    | Fail
    | Resume
    | Borrow
)


class Step(msgspec.Struct, frozen=True, array_like=True):
    """A request, and what has happened in the transaction since the last one."""

    request: Request
    position: int = 0
    """Of the catalog that the statement is bound to."""
    flags: int = 0
    """`FIRST` and `IN_BLOCK`."""
    tables: Sequence[int] = ()
    """Tables that the transaction begins to use, each followed by the mode to lock it in."""
    writes: Sequence[tuple[bytes, bytes | None, bool]] = ()
    """(key, value, blind) as for `Transaction.put`; None deletes."""
    began_us: int = 0
    """When the transaction began, where the leader does not know of it yet."""
    text: str = ""
    """The statement that begins."""
    late: Sequence[int] = ()
    """As `tables`, for statements that have run already, as these were lent."""
    late_since: int = 0
    """Position of the catalog that the first of those was bound to."""


Values: TypeAlias = list[bytes | None]
Rows: TypeAlias = list[tuple[bool, bool, bytes | None]]
"""For each key: whether it is locked, whether the row has changed since the statement's snapshot, and its value."""
Numbers: TypeAlias = list[int]


class Page(msgspec.Struct, frozen=True, array_like=True):
    """Some rows of a scan; `more` is to be asked for the next ones, 0 when these were the last."""

    more: int
    rows: list[tuple[bytes, bytes]]


class Definition(msgspec.Struct, frozen=True, array_like=True):
    """An object of the catalog as its row has it; None when it is gone."""

    kind: str
    database: int
    id: int
    row: bytes | None


class Definitions(msgspec.Struct, frozen=True, array_like=True):
    """Changes of the catalog up to a position; `whole`: these are all objects there are."""

    position: int
    whole: bool
    changes: list[Definition]
    statistics: list[bytes] = []
    """The stored rows of the statistics that are new since then."""


class News(msgspec.Struct, frozen=True, array_like=True):
    """What the leader tells of the session, when it has changed."""

    term: int
    """Which leadership it is: names the catalog that positions are about."""
    process_id: int
    secret: bytes
    user: str
    database: str
    settings: dict[str, str | None]
    """The values that have changed; None for a name that is no more."""
    began_us: int
    """When the transaction began."""
    open: bool
    """Whether the client's node may run statements now."""
    tied: bool
    """Whether the session has more than settings. Without `restorable` it ends with this leader then."""
    wrote: bool = True
    """Whether the transaction has writes that the client's node does not have."""
    numbers: bool = False
    """Always true. Gateways of the last release number their commits only if it is."""
    position: int = -1
    """Of the leader's catalog."""
    permits: bool = False
    """Whether this leader asks for a permit before it commits."""
    pending: dict[str, tuple[str | None, str | None]] = {}
    """See `Settings.pending`."""
    draws: Sequence[tuple[int, int | bytes]] = ()
    """What statements that ran at the leader have drawn since the last news."""
    restorable: Restorable | None = None
    number: int = 0
    """What the session's steps begin with; 0: its process id."""


class Permit(msgspec.Struct, frozen=True, array_like=True):
    """A commit that the leader asks the client's node to allow."""

    number: int
    """See `Transaction.number`."""
    ends_batch: bool
    """Whether the client's node has all answers to the batch, but for ReadyForQuery."""


def is_large(step: Step) -> bool:
    """Whether copying what it writes takes long."""
    return bool(step.writes) and sum([len(value) for _, value, _ in step.writes if value is not None]) > PIECE


def commit_number(chance: Random) -> int:
    """A number for a commit; never 0."""
    return chance.getrandbits(63) | 1


def pack_answer(news: bytes, answer: bytes) -> bytes:
    """An answer, behind the news of the session if there is any."""
    return len(news).to_bytes(4, "big") + news + answer


def unpack_answer(data: bytes) -> tuple[bytes, Encoded]:
    """The news and the answer. A large answer is not copied."""
    end = 4 + int.from_bytes(data[:4], "big")
    return data[4:end], data[end:] if len(data) <= PIECE else memoryview(data)[end:]


encode = msgspec.msgpack.Encoder().encode
decode_news = msgspec.msgpack.Decoder(News).decode
decode_permit = msgspec.msgpack.Decoder(Permit).decode
decode_resumed = msgspec.msgpack.Decoder(Restorable | bool | None).decode
decode_numbers = msgspec.msgpack.Decoder(Numbers).decode
decode_definitions = msgspec.msgpack.Decoder(Definitions).decode

STEP_DECODER: Final = msgspec.msgpack.Decoder(Step)
VALUES_DECODER: Final = msgspec.msgpack.Decoder(Values)
ROWS_DECODER: Final = msgspec.msgpack.Decoder(Rows)
PAGE_DECODER: Final = msgspec.msgpack.Decoder(Page)
TRUTH_DECODER: Final = msgspec.msgpack.Decoder(bool)
