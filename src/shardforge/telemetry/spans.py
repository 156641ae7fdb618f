"""Which statements become spans, and whose trace they belong to. PURE.

Source: W3C Trace Context (the form of `traceparent`), and sqlcommenter's specification (its place in a comment).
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
"""A comment must end behind it before another one begins, or it may be a column and its value."""
_END_LENGTH: Final = 4096
"""A comment is looked for this far from both ends of a statement."""


class Parent(NamedTuple):
    """The caller's span."""

    trace_id: int
    span_id: int


class Span(NamedTuple):
    """A statement that has ended. Its text has no constants, and its times are nanoseconds since 1970."""

    kind: str
    statement: str
    start_ns: int
    end_ns: int
    sqlstate: str
    parent: Parent | None


class Tracing:
    """Samples the statements of one process. A caller that sends a `traceparent` decides for its own."""

    def __init__(self, record: Callable[[Span], None], ratio: float, randomness: random.Random) -> None:
        self.record = record
        self.parent: Parent | None = None
        """That of the statement which was sampled last."""
        self._ratio = ratio
        self._random = randomness
        self._skipped = 0 if ratio else math.inf
        """How many statements are still left out. The first one is not, so that a new setup shows a span at once."""

    def samples(self, statement: str, traceparent: str) -> bool:
        """Whether a statement gets a span. `traceparent` is that of a gRPC call; one in a comment comes first."""
        if len(statement) > 2 * _END_LENGTH:
            statement = statement[:_END_LENGTH] + statement[-_END_LENGTH:]
        found = _IN_COMMENT.search(statement) if TRACEPARENT in statement else None
        if found is None and traceparent:
            found = _IN_METADATA.fullmatch(traceparent)
        if found is not None:
            if found[3][1] not in "13579bdf":  # the lowest bit of the flags
                return False
            self.parent = Parent(int(found[1], 16), int(found[2], 16))
            return True
        if self._skipped >= 1:
            self._skipped -= 1
            return False
        # Geometric gaps sample as a coin for each statement would, and cost one draw for each span.
        self._skipped = 0 if self._ratio == 1 else math.log(1 - self._random.random()) / math.log1p(-self._ratio)
        self.parent = None
        return True
