"""Names the execution paths (*ways*) of a statement, as they appear in EXPLAIN and in metrics.

`ORDINARY` is the general path, and the others are fast paths. A fast path *declines* a statement that it cannot finish,
which then runs on the general path.
"""

from __future__ import annotations

from typing import Final

ORDINARY: Final = "ordinary"
READ_BY_KEY: Final = "read_by_key"
SHORT_QUERY: Final = "short_query"
ONE_ROW: Final = "one_row"
# A plan has one of the paths above. A session can choose one of those below, depending on where the rows' leader is.
PARKED_READ: Final = "parked_read"
PARKED_QUERY: Final = "parked_query"
ROUTED_QUERY: Final = "routed_query"
PARKED_CHANGE: Final = "parked_change"
LONE_CHANGE: Final = "lone_change"

ALL: Final = (
    ORDINARY,
    READ_BY_KEY,
    SHORT_QUERY,
    ONE_ROW,
    PARKED_READ,
    PARKED_QUERY,
    ROUTED_QUERY,
    PARKED_CHANGE,
    LONE_CHANGE,
)


class PathCount:
    """How many statements one execution path has taken, and how many it has declined."""

    def __init__(self) -> None:
        self.taken = 0
        self.declined = 0
