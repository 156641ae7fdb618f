"""Per-plan state for *routing*, in which a session sends a short statement to its shard's leader to run there.

The state consists of the codecs for parameters and rows, and a backoff per node. A leader may decline a statement,
which the session then runs itself. The backoff avoids wasting calls on a node that keeps declining.
"""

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
from shardforge.sql.session.plan_cache.confinement import confinement_of, guessed_sides
from shardforge.sql.session.plan_cache.fingerprint import Fingerprint, fingerprint_of
from shardforge.sql.types import oids
from shardforge.storage.rows.packing import Packing, unpacked
from shardforge.storage.rows.rowcodec import RowCodec

UNKNOWN_PLAN: Final = 2
"""The decline reason of a leader that does not have the plan. The next call then resends the statement's text."""
REQUEST_BYTES_MAX: Final = 1 << 15
RETURNING_BYTES_MAX: Final = 1 << 13
"""Limit for a RETURNING row, which is stored with the commit's result and sent by the server without yielding."""
RESULT_BYTES_MAX: Final = 1 << 16
FREE_DECLINES: Final = 2
"""The first two consecutive declines cause no backoff: the leader may have had to plan, or a key was locked."""
DECLINES_MAX: Final = 12
"""At this many consecutive declines the backoff stops growing, and about one statement in a thousand is routed."""
_ALWAYS_ENCODABLE: Final = frozenset(
    {oids.BOOL, oids.INT2, oids.INT4, oids.INT8, oids.OID, oids.FLOAT4, oids.FLOAT8, oids.NUMERIC}
    | {oids.TEXT, oids.VARCHAR, oids.BPCHAR, oids.NAME, oids.BYTEA, oids.UUID, oids.JSON, oids.JSONB, oids.INET}
    | {oids.DATE, oids.TIME, oids.TIMETZ, oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.INTERVAL}
)
"""The types whose values can always be converted to both the text and the binary wire format."""


class Backoff:
    """The backoff of one plan at one node. Each consecutive decline doubles the number of executions not routed."""

    def __init__(self) -> None:
        self.is_known = False
        """Whether the node had the plan at its last response."""
        self._declines = 0
        self._executions_to_skip = 0

    def may_try(self) -> bool:
        """Whether this execution should try routing."""
        if self._executions_to_skip:
            self._executions_to_skip -= 1
            return False
        return True

    def succeeded(self) -> None:
        """Record that the node ran the plan."""
        self.is_known, self._declines, self._executions_to_skip = True, 0, 0

    def declined(self, reason: int = 0) -> None:
        """Record that the node declined. Calls that were in flight together count as one decline."""
        if reason == UNKNOWN_PLAN:
            self.is_known = False
        if not self._executions_to_skip:
            self._declines = min(self._declines + 1, DECLINES_MAX)
            self._executions_to_skip = ((1 << self._declines) - 1) >> FREE_DECLINES


class Signature:
    """A plan's digest, and the codec for the parameters that it uses."""

    def __init__(self, fingerprint: Fingerprint) -> None:
        self.number: bytes = fingerprint.digest
        self._places: list[int] = sorted(fingerprint.parameters)
        # Lists passed as arrays are indexed from the end.
        self._width = 1 + max([0, *[abs(index) for index in self._places]])
        self._codec = _codec_of([fingerprint.parameters[index] for index in self._places])

    def encode(self, params: Sequence[Any]) -> bytes | None:
        """Encode the parameters. Returns None if they are too large, or an in-process caller passed a wrong type."""
        try:
            data: bytes = self._codec.encode([params[index] for index in self._places])
        except struct.error, OverflowError:
            return None
        return data if len(data) <= REQUEST_BYTES_MAX else None

    def decode(self, data: bytes) -> list[Any]:
        """Decode the parameters into their original positions."""
        params: list[Any] = [None] * self._width
        values: Row = self._codec.decode(data)
        for number, index in enumerate(self._places):
            params[index] = values[number]
        return params


class Route:
    """The routing state of one plan, shared by all sessions that use the plan."""

    def __init__(self, executable: Executable, scope: tuple[object, ...]) -> None:
        self._executable = executable
        self._scope = scope
        self._types = [column.type for column in executable.plan.columns or ()]
        self.is_always_sent = all(_is_always_encodable(element_of(oid) or oid) for oid in self._types)
        """Whether sending a result row to a UTF-8 client can never fail."""
        self._prefix: Function | None = None if executable.short_query is None else confinement_of(executable.plan.root)
        self.may_leave_prefix: bool = self._prefix is not None and bool(guessed_sides(executable.plan.root))
        """Whether the query reads other keys than those under `prefix` if a join finds no match there."""
        self._backoffs: dict[int, Backoff] = {}
        self._signature_computed = False
        self._signature: Signature | None = None
        self._results: RowCodec | None = None
        self._packing: Packing | None = None

    def prefix(self, ctx: Parameters) -> bytes | None:
        """Return the prefix of all keys that a short query reads, if it is confined to one shard key value."""
        try:
            found: bytes | None = None if self._prefix is None else self._prefix((), ctx)
        except QueryError:  # not an error yet: the query might never evaluate that expression
            return None
        return found

    def backoff_at(self, node: int) -> Backoff:
        """Return the plan's backoff for a node."""
        found = self._backoffs.get(node)
        if found is None:
            found = self._backoffs[node] = Backoff()
        return found

    def signature(self) -> Signature | None:
        """Return the signature, or None if the plan cannot be routed. Computed lazily: a single process needs none."""
        if not self._signature_computed:
            self._signature, self._signature_computed = self._make_signature(), True
        return self._signature

    def _make_signature(self) -> Signature | None:
        plan, change = self._executable.plan, self._executable.one_row
        root = plan.root
        meaning: object = plan.query
        if isinstance(root, (nodes.Update, nodes.Delete)) and isinstance(change, ChangeByKey):
            access = change.access.access  # the sender computes the key, and the leader checks the other conditions
            meaning = (root.statement, access.equal, access.shard)
        # A variant is valid only where its guards are true, so it must not stand in for another plan of the statement.
        found = None if meaning is None else fingerprint_of((self._scope, meaning, *plan.known.true))
        try:
            self._result_codec()
            return None if found is None else Signature(found)
        except QueryError:  # one of the types has no storage format
            return None

    def _result_codec(self) -> RowCodec:
        if self._results is None:
            self._results = _codec_of(self._types)
        return self._results

    def encode_returned(self, row: Row) -> bytes:
        """Encode the RETURNING row, if the plan has one. Raises DeclinedError if it is too large."""
        return self.encode_rows([row], RETURNING_BYTES_MAX)[0] if self._types else b""

    def encode_rows(self, rows: list[Row], bytes_max: int) -> list[bytes]:
        """Encode result rows. Raises DeclinedError if they exceed `bytes_max`."""
        encode = self._result_codec().encode
        encoded: list[bytes] = []
        for row in unpacked(rows):
            encoded.append(encode(row))
            bytes_max -= len(encoded[-1])
            if bytes_max < 0:
                raise DeclinedError
        return encoded

    def decode_rows(self, encoded: Sequence[bytes]) -> list[Row]:
        """Decode result rows. Multi-column rows stay packed, so that the server can send them without decoding them."""
        codec, width = self._result_codec(), len(self._types)
        if width < 2:
            return [codec.decode(row) for row in encoded]
        if self._packing is None:
            self._packing = Packing({1: codec}, [(1, position) for position in range(width)])
        return [(self._packing, row) for row in encoded]


def _codec_of(types: list[int]) -> RowCodec:
    return RowCodec([tuple(enumerate(types, 1))])


def _is_always_encodable(oid: int) -> bool:
    return oid in _ALWAYS_ENCODABLE or oid in ENUM_OIDS
