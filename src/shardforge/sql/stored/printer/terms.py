"""Defines a printed expression (`Term`), and the rules for when it needs parentheses.

A `Term` is SQL text together with the kind of its outermost construct. In the pretty style, the enclosing expression
uses that kind to omit redundant parentheses: `a * b` needs none inside `+`, but `a + b` needs them inside `*`.

Source: PostgreSQL 15, src/backend/utils/adt/ruleutils.c (isSimpleNode).
"""

from __future__ import annotations

import enum
from typing import Final, NamedTuple


class Kind(enum.Enum):
    """The outermost construct of an expression."""

    COLUMN = enum.auto()
    WHOLE_ROW = enum.auto()
    CONSTANT = enum.auto()
    CALL = enum.auto()
    """A function call, or a cast implemented by a function."""
    FIELD = enum.auto()
    SUBSCRIPT = enum.auto()
    CLOSED = enum.auto()
    """Anything else that needs no parentheses, such as CASE and ARRAY[...]."""
    OPERATOR = enum.auto()
    TEST = enum.auto()
    """An IS test, or a subquery."""
    AND = enum.auto()
    OR = enum.auto()
    NOT = enum.auto()
    OPEN = enum.auto()
    """Anything else. It needs parentheses inside every other construct."""


_CLOSED: Final = frozenset(
    {Kind.COLUMN, Kind.WHOLE_ROW, Kind.CONSTANT, Kind.CALL, Kind.FIELD, Kind.SUBSCRIPT, Kind.CLOSED}
)
_PRECEDENCE: Final = {"+": 1, "-": 1, "*": 2, "/": 2, "%": 2}


class Term(NamedTuple):
    """An expression as text."""

    text: str
    kind: Kind
    core: str = ""
    """The name of a column or binary operator, or a constant without its cast."""
    domain: int = 0
    """The domain of its values. The binder tracks only the base type."""

    @property
    def is_closed(self) -> bool:
        """Whether the term needs no parentheses anywhere."""
        return self.kind in _CLOSED

    def binds_inside(self, outer: Kind, operator: str = "", *, first: bool = False) -> bool:
        """Whether the term needs no parentheses as an operand of `outer`. `first` means it is the left operand."""
        if self.is_closed:
            return True
        if outer is Kind.OPERATOR and self.kind is Kind.OPERATOR:
            own, around = _PRECEDENCE.get(self.core), _PRECEDENCE.get(operator)
            return own is not None and around is not None and (own > around or (own == around and first))
        if self.kind in (Kind.AND, Kind.NOT):
            return outer in (Kind.AND, Kind.OR)
        if self.kind is Kind.OR:
            return outer is Kind.OR
        return self.kind is not Kind.OPEN and outer in (Kind.AND, Kind.OR, Kind.NOT)
