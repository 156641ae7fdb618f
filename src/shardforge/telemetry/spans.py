"""Decides which statements are traced, and which trace they belong to. PURE.

Source: W3C Trace Context (the `traceparent` format), and the sqlcommenter specification (its use in a SQL comment).
"""

from __future__ import annotations

import math
import random
import re
from collections.abc import Callable
from typing import Final, NamedTuple

TRACEPARENT: Final = "traceparent"
_FORM: Final = r"(?!ff)[0-9a-f]{2}-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-([0-9a-f]{2})"
_IN_METADATA: Final = re.compile(_FORM)
_IN_COMMENT: Final = re.compile(rf"{TRACEPARENT}='{_FORM}'(?:(?!/\*).)*?\*/", re.DOTALL)
"""Requires a `*/` before any `/*` after the match. Otherwise the text could be a column compared with a value."""
_END_LENGTH: Final = 4096
"""Only this many characters at each end of a statement are searched for the comment."""


class Parent(NamedTuple):
    """The caller's span."""

    trace_id: int
    span_id: int


class Span(NamedTuple):
    """A finished statement. Its text has the constants removed, and its times are nanoseconds since 1970."""

    kind: str
    statement: str
    start_ns: int
    end_ns: int
    sqlstate: str
    parent: Parent | None


class Tracing:
    """Samples the statements of one process. A caller that sends a `traceparent` makes its own sampling decision."""

    def __init__(self, record: Callable[[Span], None], ratio: float, randomness: random.Random) -> None:
        self.record = record
        self.parent: Parent | None = None
        """The parent span of the most recently sampled statement."""
        self._ratio = ratio
        self._random = randomness
        self._to_skip = 0 if ratio else math.inf
        """Statements to skip before the next sample. Initially 0, so that a new setup shows a span immediately."""

    def samples(self, statement: str, traceparent: str) -> bool:
        """Whether to trace a statement.

        `traceparent` comes from gRPC metadata, and one in a SQL comment overrides it.
        """
        if len(statement) > 2 * _END_LENGTH:
            statement = statement[:_END_LENGTH] + statement[-_END_LENGTH:]
        found = _IN_COMMENT.search(statement) if TRACEPARENT in statement else None
        if found is None and traceparent:
            found = _IN_METADATA.fullmatch(traceparent)
        if found is not None:
            if found[3][1] not in "13579bdf":  # the "sampled" flag is the lowest bit
                return False
            self.parent = Parent(int(found[1], 16), int(found[2], 16))
            return True
        if self._to_skip >= 1:
            self._to_skip -= 1
            return False
        # Geometrically distributed gaps are equivalent to a coin flip per statement, but cost one draw per span.
        self._to_skip = 0 if self._ratio == 1 else math.log(1 - self._random.random()) / math.log1p(-self._ratio)
        self.parent = None
        return True
