"""What a plan keeps about running at leaders: the forms of its values, and how it has fared at each node."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any, Final

from shardforge.encoding.storedtypes import ENUM_OIDS, element_of
from shardforge.errors import QueryError
from shardforge.scheduler.slices import DeclinedError
from shardforge.sql.execute import Executable
from shardforge.sql.execute.context import Row
from shardforge.sql.execute.expressions import Function
from shardforge.sql.execute.fastpath.onerow import ChangeByKey
from shardforge.sql.execute.fastpath.parameters import Parameters
from shardforge.sql.plan import nodes
from shardforge.sql.session.plan_cache.confinement import confinement_of
from shardforge.sql.session.plan_cache.fingerprint import Fingerprint, fingerprint_of
from shardforge.sql.types import oids
from shardforge.storage.rows.packing import Packing, unpacked
from shardforge.storage.rows.rowcodec import RowCodec

UNKNOWN_PLAN: Final = 2
"""A leader declines for this reason when it lacks the plan. The next call then carries the statement's text again."""
REQUEST_BYTES_MAX: Final = 1 << 15
RETURNING_BYTES_MAX: Final = 1 << 13
"""A receipt stores the row, and the server sends it without a pause."""
RESULT_BYTES_MAX: Final = 1 << 16
FREE_DECLINES: Final = 2
"""The first two declines in a row have no consequence: the leader has had to plan, or a key was busy."""
DECLINES_MAX: Final = 12
"""From then on, about one statement in a thousand tries."""
_ALWAYS_SENT: Final = frozenset(
    {oids.BOOL, oids.INT2, oids.INT4, oids.INT8, oids.OID, oids.FLOAT4, oids.FLOAT8, oids.NUMERIC}
    | {oids.TEXT, oids.VARCHAR, oids.BPCHAR, oids.NAME, oids.BYTEA, oids.UUID, oids.JSON, oids.JSONB, oids.INET}
    | {oids.DATE, oids.TIME, oids.TIMETZ, oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.INTERVAL}
)
"""Each value of these types has a text and a binary form."""


class Backoff:
    """How a plan has fared at one node. Each further decline in a row doubles the statements that do not try."""

    def __init__(self) -> None:
        self.is_known = False
        """Whether the node had the plan at its last answer."""
        self._declines = 0
        self._executions_to_skip = 0

    def may_try(self) -> bool:
        """Whether the present statement is worth a call."""
        if self._executions_to_skip:
            self._executions_to_skip -= 1
            return False
        return True

    def succeeded(self) -> None:
        """The node has run the plan."""
        self.is_known, self._declines, self._executions_to_skip = True, 0, 0

    def declined(self, reason: int = 0) -> None:
        """It has not. The calls that were under way together count as one."""
        if reason == UNKNOWN_PLAN:
            self.is_known = False
        if not self._executions_to_skip:
            self._declines = min(self._declines + 1, DECLINES_MAX)
            self._executions_to_skip = ((1 << self._declines) - 1) >> FREE_DECLINES


class Signature:
    """A plan's number, and the form of the parameters that it uses."""

    def __init__(self, fingerprint: Fingerprint) -> None:
        self.number: bytes = fingerprint.digest
        self._places: list[int] = sorted(fingerprint.parameters)
        self._width = 1 + max([0, *[abs(place) for place in self._places]])  # gathered lists count from the end
        self._codec = _codec_of([fingerprint.parameters[place] for place in self._places])

    def encode(self, params: Sequence[Any]) -> bytes | None:
        """None: they are large, or a caller inside this process has given a value of another type."""
        try:
            data: bytes = self._codec.encode([params[place] for place in self._places])
        except struct.error, OverflowError:
            return None
        return data if len(data) <= REQUEST_BYTES_MAX else None

    def decode(self, data: bytes) -> list[Any]:
        """The parameters in their places."""
        params: list[Any] = [None] * self._width
        values: Row = self._codec.decode(data)
        for number, place in enumerate(self._places):
            params[place] = values[number]
        return params


class Route:
    """All sessions that share a plan share this."""

    def __init__(self, executable: Executable, scope: tuple[object, ...]) -> None:
        self._executable = executable
        self._scope = scope
        self._types = [column.type for column in executable.plan.columns or ()]
        self.is_always_sent = all(_is_always_sent(element_of(oid) or oid) for oid in self._types)
        """Whether no row of the result can fail on its way to a client of UTF-8."""
        self._prefix: Function | None = None if executable.short_query is None else confinement_of(executable.plan.root)
        self._backoffs: dict[int, Backoff] = {}
        self._is_signed = False
        self._signature: Signature | None = None
        self._results: RowCodec | None = None
        self._packing: Packing | None = None

    def prefix(self, ctx: Parameters) -> bytes | None:
        """The prefix of all keys that a short query reads, if one value of the shard key confines it."""
        try:
            found: bytes | None = None if self._prefix is None else self._prefix((), ctx)
        except QueryError:  # the query itself may never come to that expression
            return None
        return found

    def backoff_at(self, node: int) -> Backoff:
        """How the plan has fared at a node."""
        found = self._backoffs.get(node)
        if found is None:
            found = self._backoffs[node] = Backoff()
        return found

    def signature(self) -> Signature | None:
        """None: the plan cannot travel. A process that is alone never asks."""
        if not self._is_signed:
            self._signature, self._is_signed = self._make_signature(), True
        return self._signature

    def _make_signature(self) -> Signature | None:
        plan, change = self._executable.plan, self._executable.one_row
        root = plan.root
        meaning: object = plan.query
        if isinstance(root, (nodes.Update, nodes.Delete)) and isinstance(change, ChangeByKey):
            access = change.access.access  # the sender makes the key, so the leader has to check the other conditions
            meaning = (root.statement, access.equal, access.shard)
        found = None if meaning is None else fingerprint_of((self._scope, meaning))
        try:
            self._result_codec()
            return None if found is None else Signature(found)
        except QueryError:  # a type has no stored form
            return None

    def _result_codec(self) -> RowCodec:
        if self._results is None:
            self._results = _codec_of(self._types)
        return self._results

    def encode_returned(self, row: Row) -> bytes:
        """The row of RETURNING, if the plan has that. Raises DeclinedError for a large one."""
        return self.encode_rows([row], RETURNING_BYTES_MAX)[0] if self._types else b""

    def encode_rows(self, rows: list[Row], bytes_max: int) -> list[bytes]:
        """Rows of the result. Raises DeclinedError for large ones."""
        encode = self._result_codec().encode
        encoded: list[bytes] = []
        for row in unpacked(rows):
            encoded.append(encode(row))
            bytes_max -= len(encoded[-1])
            if bytes_max < 0:
                raise DeclinedError
        return encoded

    def decode_rows(self, encoded: Sequence[bytes]) -> list[Row]:
        """Rows of several columns stay packed, so that the server sends them without making their values."""
        codec, width = self._result_codec(), len(self._types)
        if width < 2:
            return [codec.decode(row) for row in encoded]
        if self._packing is None:
            self._packing = Packing({1: codec}, [(1, position) for position in range(width)])
        return [(self._packing, row) for row in encoded]


def _codec_of(types: list[int]) -> RowCodec:
    return RowCodec([tuple(enumerate(types, 1))])


def _is_always_sent(oid: int) -> bool:
    return oid in _ALWAYS_SENT or oid in ENUM_OIDS
