"""Parses XPath 1.0 expressions into syntax trees. PURE.

Source: XML Path Language 1.0, sections 2 and 3. As in PostgreSQL, a number may have an exponent.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.functions.xml.document import AXES

_LENGTH_MAX: Final = 100_000
_NESTING_MAX: Final = 40
"""Each nesting level uses about a dozen Python stack frames in the parser, and as many in the evaluator."""
_CACHED_LENGTH: Final = 1000

NUMBER: Final = r"([0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE]([+-]?[0-9]+)|[eE][+-]?)?"
"""The pattern of a number. Its groups are the digits and the exponent."""
_WORD: Final = r"[^\W\d][\w.\-\u00b7\u0300-\u036f]*"
_SPACE: Final = re.compile(r"[ \t\r\n]*")
_NUMBER: Final = re.compile(NUMBER)
_LITERAL: Final = re.compile(r"\"[^\"]*\"|'[^']*'")
_VARIABLE: Final = re.compile(rf"\${_WORD}(?::{_WORD})?")
_CALL: Final = re.compile(rf"({_WORD}(?::{_WORD})?)[ \t\r\n]*\(")
_AXIS: Final = re.compile(rf"({_WORD})[ \t\r\n]*::")
_NAME_TEST: Final = re.compile(rf"(?:({_WORD}):)?({_WORD}|\*)")
_STEP_START: Final = re.compile(r"[^\W\d]|[.@*]")
_NODE_TYPES: Final = ("node", "text", "comment", "processing-instruction")
_OPERATORS: Final = (("or",), ("and",), ("=", "!="), ("<=", ">=", "<", ">"), ("+", "-"), ("*", "div", "mod"))
"""The binary operators, from the lowest precedence to the highest."""


@dataclass(frozen=True, slots=True)
class Step:
    """A step of a path, which tests for `node_type` or else for a name. `local` is `*` for any name."""

    axis: str
    node_type: str = ""
    prefix: str = ""
    local: str = "*"
    predicates: tuple[Term, ...] = ()


@dataclass(frozen=True, slots=True)
class Path:
    """Steps from the nodes of `start`, or from the context node if that is None."""

    start: Term | None
    steps: tuple[Step, ...]


@dataclass(frozen=True, slots=True)
class Root:
    """The root of the document."""


@dataclass(frozen=True, slots=True)
class Filter:
    """The subset of `nodes` that satisfies the predicates."""

    nodes: Term
    predicates: tuple[Term, ...]


@dataclass(frozen=True, slots=True)
class Union:
    """The union of the node-sets of all parts."""

    parts: tuple[Term, ...]


@dataclass(frozen=True, slots=True)
class Chain:
    """A left-associative chain of operators with the same precedence, each with its right operand."""

    first: Term
    rest: tuple[tuple[str, Term], ...]


@dataclass(frozen=True, slots=True)
class Call:
    """A function call."""

    name: str
    args: tuple[Term, ...]


@dataclass(frozen=True, slots=True)
class Variable:
    """A variable reference. SQL provides no means of binding one."""


Term = str | float | Path | Root | Filter | Union | Chain | Call | Variable

_DESCENDANT_OR_SELF: Final = Step("descendant-or-self", "node")


def parse_path(text: str, sqlstate: str) -> Term:
    """Parse an expression. Raises: `sqlstate` for a syntax error, 54000, 54001."""
    if len(text) > _LENGTH_MAX:
        raise QueryError(f"XPath expression is longer than {_LENGTH_MAX} characters", "54000")
    return (_parsed_cached if len(text) <= _CACHED_LENGTH else _parsed)(text, sqlstate)


def _parsed(text: str, sqlstate: str) -> Term:
    return _Parser(text, sqlstate).whole()


_parsed_cached: Final = lru_cache(maxsize=256)(_parsed)


def number_of(found: re.Match[str]) -> float:
    """The value of a match of `NUMBER`."""
    return float(f"{found[1]}e{found[2] or 0}")


class _Parser:
    """A recursive-descent parser without a lexer, because the meaning of a word or `*` depends on its context."""

    def __init__(self, text: str, sqlstate: str) -> None:
        self._text, self._sqlstate = text, sqlstate
        self._at = self._depth = 0
        self._move_to(0)

    def whole(self) -> Term:
        term = self._expression()
        if self._at < len(self._text):
            raise self._invalid()
        return term

    def _invalid(self) -> QueryError:
        detail = f"Invalid expression at character {self._at + 1}."
        return QueryError("invalid XPath expression", self._sqlstate, detail=detail)

    def _move_to(self, at: int) -> None:
        yield_point()
        self._at = sliced.run_end(_SPACE, self._text, at)

    def _take(self, *signs: str) -> str:
        """Consume and return the first of `signs` that comes next, or return "" if none does."""
        for sign in signs:
            if self._text.startswith(sign, self._at):
                self._move_to(self._at + len(sign))
                return sign
        return ""

    def _expect(self, sign: str) -> None:
        if not self._take(sign):
            raise self._invalid()

    def _match(self, pattern: re.Pattern[str], *, unless: Collection[str] = ()) -> re.Match[str] | None:
        """Consume a match of the pattern at the current position, unless its first group is in `unless`."""
        found = pattern.match(self._text, self._at)
        if found is None or (unless and found[1] in unless):
            return None
        self._move_to(found.end())
        return found

    def _expression(self) -> Term:
        self._depth += 1
        if self._depth > _NESTING_MAX:
            raise QueryError(f"XPath expression has more than {_NESTING_MAX} levels", "54001")
        term = self._chain(0)
        self._depth -= 1
        return term

    def _chain(self, strength: int) -> Term:
        if strength == len(_OPERATORS):
            return self._signed()
        first, rest = self._chain(strength + 1), []
        while operator := self._take(*_OPERATORS[strength]):
            rest.append((operator, self._chain(strength + 1)))
        return Chain(first, tuple(rest)) if rest else first

    def _signed(self) -> Term:
        signs = 0
        while self._take("-"):
            signs += 1
        parts = [self._path()]
        while self._take("|"):
            parts.append(self._path())
        term = Union(tuple(parts)) if len(parts) > 1 else parts[0]
        return Chain(term, (("*", (-1.0) ** signs),)) if signs else term

    def _path(self) -> Term:
        start = self._primary()
        if start is not None:
            if predicates := self._predicates():
                start = Filter(start, predicates)
            separator = self._take("//", "/")
            return Path(start, self._steps(separator)) if separator else start
        separator = self._take("//", "/")
        if separator == "/" and not _STEP_START.match(self._text, self._at):
            return Root()
        return Path(Root() if separator else None, self._steps(separator or "/"))

    def _primary(self) -> Term | None:
        if self._take("("):
            term = self._expression()
            self._expect(")")
            return term
        if found := self._match(_LITERAL):
            return found[0][1:-1]
        if found := self._match(_NUMBER):
            return number_of(found)
        if found := self._match(_CALL, unless=_NODE_TYPES):
            return Call(found[1], self._arguments())
        return Variable() if self._match(_VARIABLE) else None

    def _arguments(self) -> tuple[Term, ...]:
        if self._take(")"):
            return ()
        args = [self._expression()]
        while self._take(","):
            args.append(self._expression())
        self._expect(")")
        return tuple(args)

    def _predicates(self) -> tuple[Term, ...]:
        predicates = []
        while self._take("["):
            predicates.append(self._expression())
            self._expect("]")
        return tuple(predicates)

    def _steps(self, separator: str) -> tuple[Step, ...]:
        steps = []
        while separator:
            step = self._step()
            if separator == "/":
                steps.append(step)
            elif step.axis == "child" and not step.predicates:  # one descendant step selects the same nodes
                steps.append(replace(step, axis="descendant"))
            else:
                steps += [_DESCENDANT_OR_SELF, step]
            separator = self._take("//", "/")
        return tuple(steps)

    def _step(self) -> Step:
        if dots := self._take("..", "."):
            return Step("self" if dots == "." else "parent", "node")
        named = self._match(_AXIS)
        axis = named[1] if named else "attribute" if self._take("@") else "child"
        if axis not in AXES:
            raise self._invalid()
        if found := self._match(_CALL):
            if found[1] not in _NODE_TYPES:
                raise self._invalid()
            target = self._match(_LITERAL) if found[1] == "processing-instruction" else None
            self._expect(")")
            return Step(axis, found[1], "", target[0][1:-1] if target else "*", self._predicates())
        if found := self._match(_NAME_TEST):
            return Step(axis, "", found[1] or "", found[2], self._predicates())
        raise self._invalid()
