"""The operator class of a column of type tid. PURE.

The key of a tid is its number. A tid that was read from a row may carry more than that (`types.tid`), so a search
includes the operand's own key even for a strict comparison, and leaves the decision to the recheck.
"""

from __future__ import annotations

from typing import Final

from shardforge.sql.opclasses.base import Operator, OperatorClass, Strategy
from shardforge.sql.opclasses.queries import Region, Stretch
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.types.tid import DatedTid, Tid

_KEY_BYTES: Final = 6
_END: Final = b"\xff" * (_KEY_BYTES + 1)


class Tids(OperatorClass):
    """One tid column, which serves the comparisons."""

    def key(self, value: Tid) -> bytes:
        return value.number.to_bytes(_KEY_BYTES, "big")

    def strategy(self, operator: Operator) -> Strategy | None:
        if not operator.comparison:
            return None
        is_wide = operator.comparison != EQUAL
        return Strategy(
            lambda _context, operand: Region((self._stretch(operator.comparison, operand),)),
            is_wide=is_wide,
            seeks=(0, 1) if is_wide else (1, 0),
        )

    def _stretch(self, comparison: int, operand: Tid) -> Stretch:
        key = self.key(operand)
        if comparison == EQUAL:
            return Stretch(key, key + b"\x01", key)
        if isinstance(operand, DatedTid):  # its number does not determine its order
            return Stretch(b"", _END)
        return Stretch(b"", key + b"\x01") if comparison < EQUAL else Stretch(key, _END)
