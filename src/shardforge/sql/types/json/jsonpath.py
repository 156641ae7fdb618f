"""Parses the SQL/JSON path language into a `PathNode` tree, and formats it as PostgreSQL's canonical text.

Evaluation is in `functions.json`. The parser supports every construct of PostgreSQL 15, plus the methods added in 17.

Source: PostgreSQL 15, section 9.16.2; SQL:2016 part 2, 9.39.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from decimal import Decimal

from shardforge.encoding.json_texts import json_string as quote
from shardforge.encoding.letters import BLANKS
from shardforge.errors import QueryError, abridged
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import Pile, concatenated, frozen
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.types.json.text import unsupported_escape
from shardforge.sql.types.numeric import parse_numeric
from shardforge.sql.types.regex_options import xquery_options
from shardforge.sql.types.regex_parser import parse_regex
from shardforge.sql.types.tokens import TokenPattern

LAST_LEVEL = -1
"""The level `last` of `.**`, which means unlimited depth."""


@dataclass(frozen=True, slots=True)
class PathNode:
    """A syntax tree node. `kind` is its type, `value` is its constant, and `parts` are its operands.

    In a `path` node, the first part is the base and the remaining parts are accessors.
    """

    kind: str
    parts: Sequence[PathNode] = ()
    value: object = None


@dataclass(frozen=True, slots=True)
class JsonPath:
    """A complete path. It is lax unless declared strict."""

    root: PathNode
    lax: bool
    has_keyvalue: bool
    is_ascii: bool = False
    """Whether like_regex treats only ASCII characters as letters. The binder sets it per use; it is never stored."""

    def __str__(self) -> str:
        """The stored form of the path."""
        return format_path(self)


_PRIORITY = {
    "||": 0,
    "&&": 1,
    "==": 2,
    "!=": 2,
    "<": 2,
    ">": 2,
    "<=": 2,
    ">=": 2,
    "starts with": 2,
    "+": 3,
    "-": 3,
    "*": 4,
    "/": 4,
    "%": 4,
    "plus": 5,
    "minus": 5,
}
COMPARISONS = frozenset(("==", "!=", "<", ">", "<=", ">="))
PREDICATES = COMPARISONS | {"||", "&&", "!", "exists", "like_regex", "starts with", "is unknown"}
_WITH_PRECISION = frozenset(("time", "time_tz", "timestamp", "timestamp_tz"))
METHODS = _WITH_PRECISION.union(
    "abs bigint boolean ceiling date datetime decimal double floor integer keyvalue number size string type".split()
)
_KEYWORDS = METHODS | {
    "is",
    "to",
    "lax",
    "flag",
    "last",
    "with",
    "exists",
    "starts",
    "strict",
    "like_regex",
    "unknown",
}
_KEYWORD_MAX = max(map(len, _KEYWORDS))

_TOKEN = TokenPattern(
    r"""(?P<space>[ \t\n\r\f]+|/\*.*?\*/)
    |(?P<number>(?:(?:0|[1-9]\d*)\.\d*|\.\d+|0|[1-9]\d*)(?:[eE][+-]?\d+)?)
    |(?P<variable>\$(?:"(?:[^"\\]++|\\.)*"|[^\s?%$.\[\]{}()|&!=<>@#,*:\-+/\\"]+))
    |(?P<string>"(?:[^"\\]++|\\.)*")
    |(?P<operator>\*\*|&&|\|\||==|<>|!=|<=|>=|[?%$.\[\]{}()!<>@\#,*:\-+/=|&])
    |(?P<name>(?:[^\s?%$.\[\]{}()|&!=<>@\#,*:\-+/\\"]++|\\u\{[0-9a-fA-F]++\}|\\.)+)""",
    re.VERBOSE | re.DOTALL | re.ASCII,
)
_ESCAPE = TokenPattern(r"\\(?:u\{([0-9a-fA-F]{1,6})\}|u([0-9a-fA-F]{4})|x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_SURROGATE = re.compile(r"[\ud800-\udfff]")
_CONTROL = {"b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}


def _unescape(text: str) -> str:
    def one(match: re.Match[str]) -> str:
        code = match[1] or match[2] or match[3]
        if code is None:
            if match[4] in "ux":
                kind = "unicode" if match[4] == "u" else "hex character"
                raise _error(match[0], f"invalid {kind} sequence")
            return _CONTROL.get(match[4], match[4])
        if int(code, 16) == 0:
            raise unsupported_escape()
        if int(code, 16) > sys.maxunicode:
            raise QueryError("invalid Unicode code point", "42601")
        return chr(int(code, 16))

    plain = _ESCAPE.sub(one, text)
    if plain.isascii() or not any(map(_SURROGATE.search, sliced.slices(plain, sliced.SMALL))):
        return plain
    try:
        return plain.encode("utf-16-le", "surrogatepass").decode("utf-16-le")
    except UnicodeDecodeError:
        raise QueryError(
            "invalid input syntax for type jsonpath",
            "22P02",
            detail="Unicode low surrogate must follow a high surrogate.",
        ) from None


def _error(near: str, message: str = "syntax error") -> QueryError:
    where = f'at or near "{abridged(near)}"' if near else "at end"
    return QueryError(f"{message} {where} of jsonpath input", "42601")


Token = tuple[str, str, str]
"""Kind, decoded value, and the text as written."""


def _tokens(text: str) -> list[Token]:
    found: list[Token] = Pile()
    at = 0
    while at < len(text):
        yield_point()
        match = _TOKEN.match(text, at)
        if match is None:
            raise _error(text[at])
        at = match.end()
        kind, written = str(match.lastgroup), text[match.start() : at]
        if kind == "space":
            continue
        if kind == "number" and re.match(r"[^\s?%$.\[\]{}()|&!=<>@#,*:\-+/\\\"]", text[at : at + 1], re.ASCII):
            raise _error(abridged(text[match.start() : at + 1]), "trailing junk after numeric literal")
        value = written
        if kind in ("string", "variable"):
            start = int(kind == "variable")
            quotes = written.startswith('"', start)
            value = _unescape(written[start + quotes : len(written) - quotes])
        elif kind == "name":
            value = _unescape(written)
            if len(value) <= _KEYWORD_MAX and value.lower() in _KEYWORDS and "\\" not in written:
                kind, value = "keyword", value.lower()
            elif value in ("true", "false", "null"):
                kind = "constant"
        found.append((kind, value, written))
    found.append(("end", "", ""))
    return found


class _Parser:
    def __init__(self, text: str) -> None:
        self.tokens = _tokens(text)
        self.at = 0
        self.filter_depth = 0
        self.subscript_depth = 0
        self.has_keyvalue = False

    # Token helpers ----------------------------------------------------------------------------

    def is_op(self, *operators: str) -> bool:
        kind, value, _ = self.tokens[self.at]
        return kind == "operator" and value in operators

    def is_word(self, *words: str) -> bool:
        kind, value, _ = self.tokens[self.at]
        return kind == "keyword" and value in words

    def accept(self, operator: str) -> bool:
        if self.is_op(operator):
            self.at += 1
            return True
        return False

    def accept_word(self, word: str) -> bool:
        if self.is_word(word):
            self.at += 1
            return True
        return False

    def fail(self) -> QueryError:
        return _error(self.tokens[self.at][2])

    def expect(self, operator: str) -> None:
        if not self.accept(operator):
            raise self.fail()

    def take(self) -> Token:
        yield_point()
        token = self.tokens[self.at]
        self.at += 1
        return token

    # Grammar ----------------------------------------------------------------------------------

    def path(self) -> JsonPath:
        lax = True
        if self.is_word("lax", "strict"):
            lax = self.take()[1] == "lax"
        root = self.disjunction()
        if self.tokens[self.at][0] != "end":
            raise self.fail()
        return JsonPath(root, lax, self.has_keyvalue)

    def disjunction(self) -> PathNode:
        left = self.conjunction()
        while self.is_op("||"):
            self.require_predicate(left)
            self.at += 1
            right = self.conjunction()
            self.require_predicate(right)
            left = PathNode("||", (left, right))
        return left

    def conjunction(self) -> PathNode:
        left = self.comparison()
        while self.is_op("&&"):
            self.require_predicate(left)
            self.at += 1
            right = self.comparison()
            self.require_predicate(right)
            left = PathNode("&&", (left, right))
        return left

    def require_predicate(self, node: PathNode) -> None:
        if node.kind not in PREDICATES:
            raise self.fail()

    def value(self, node: PathNode) -> PathNode:
        """Check that `node` is not a predicate, and return it."""
        if node.kind in PREDICATES:
            raise self.fail()
        return node

    def comparison(self) -> PathNode:
        if self.accept("!"):
            if not self.is_op("(") and not self.is_word("exists"):
                raise self.fail()
            inner = self.exists() if self.accept_word("exists") else self.grouped_predicate()
            return PathNode("!", (inner,))
        left = self.additive()
        if left.kind in PREDICATES:
            return left
        if self.is_op("==", "<>", "!=", "<", ">", "<=", ">="):
            operator = self.take()[1].replace("<>", "!=")
            return PathNode(operator, (left, self.value(self.additive())))
        if self.accept_word("starts"):
            if not self.accept_word("with"):
                raise self.fail()
            return PathNode("starts with", (left, self.initial()))
        if self.accept_word("like_regex"):
            return self.regex(left)
        return left

    def initial(self) -> PathNode:
        kind, value, _ = self.tokens[self.at]
        if kind not in ("string", "variable"):
            raise self.fail()
        self.at += 1
        return PathNode(kind, value=value)

    def regex(self, left: PathNode) -> PathNode:
        kind, pattern, _ = self.tokens[self.at]
        if kind != "string":
            raise self.fail()
        self.at += 1
        flags = ""
        if self.accept_word("flag"):
            kind, flags, _ = self.tokens[self.at]
            if kind != "string":
                raise self.fail()
            self.at += 1
        for flag in flags:
            if flag not in "ismxq":
                raise QueryError(
                    "invalid input syntax for type jsonpath",
                    "42601",
                    detail=f'Unrecognized flag character "{flag}" in LIKE_REGEX predicate.',
                )
        if "x" in flags and "q" not in flags:
            raise QueryError('XQuery "x" flag (expanded regular expressions) is not implemented', "0A000")
        ordered = "".join(flag for flag in "ismxq" if flag in flags)
        parse_regex(pattern, xquery_options(ordered))
        return PathNode("like_regex", (left,), (pattern, ordered))

    def grouped_predicate(self) -> PathNode:
        self.expect("(")
        inner = self.disjunction()
        self.require_predicate(inner)
        self.expect(")")
        return inner

    def exists(self) -> PathNode:
        self.expect("(")
        inner = self.additive()
        self.expect(")")
        return PathNode("exists", (inner,))

    def additive(self) -> PathNode:
        left = self.multiplicative()
        while self.is_op("+", "-"):
            self.value(left)
            operator = self.take()[1]
            left = PathNode(operator, (left, self.value(self.multiplicative())))
        return left

    def multiplicative(self) -> PathNode:
        left = self.unary()
        while self.is_op("*", "/", "%"):
            self.value(left)
            operator = self.take()[1]
            left = PathNode(operator, (left, self.value(self.unary())))
        return left

    def unary(self) -> PathNode:
        if self.accept("-"):
            operand = self.value(self.unary())
            if operand.kind == "number":
                assert isinstance(operand.value, Decimal), "numbers hold a Decimal"
                negated = operand.value.copy_negate() if operand.value else operand.value
                return PathNode("number", value=negated)
            return PathNode("minus", (operand,))
        if self.accept("+"):
            operand = self.value(self.unary())
            return operand if operand.kind == "number" else PathNode("plus", (operand,))
        return self.accessors(self.primary())

    def primary(self) -> PathNode:
        kind, value, _ = self.tokens[self.at]
        self.at += 1
        if kind in ("string", "variable"):
            return PathNode(kind, value=value)
        if kind == "number":
            return PathNode("number", value=parse_numeric(value))
        if kind == "constant":
            return PathNode(value)
        if kind == "operator" and value == "$":
            return PathNode("$")
        if kind == "operator" and value == "@":
            if not self.filter_depth:
                raise QueryError("@ is not allowed in root expressions", "42601")
            return PathNode("@")
        if kind == "keyword" and value == "last":
            if not self.subscript_depth:
                raise QueryError("LAST is allowed only in array subscripts", "42601")
            return PathNode("last")
        if kind == "keyword" and value == "exists":
            return self.exists()
        if kind == "operator" and value == "(":
            return self.parenthesized()
        self.at -= 1
        raise self.fail()

    def parenthesized(self) -> PathNode:
        inner = self.disjunction()
        self.expect(")")
        if self.is_word("is"):
            self.require_predicate(inner)
            self.at += 1
            if not self.accept_word("unknown"):
                raise self.fail()
            return PathNode("is unknown", (inner,))
        return inner

    def accessors(self, base: PathNode) -> PathNode:
        steps: list[PathNode] = Pile()
        while True:
            if self.accept("."):
                steps.append(self.member())
            elif self.accept("["):
                steps.append(self.subscripts())
            elif self.accept("?"):
                self.filter_depth += 1
                steps.append(PathNode("?", (self.grouped_predicate(),)))
                self.filter_depth -= 1
            else:
                break
        if not steps:
            return base
        if base.kind == "path":
            return PathNode("path", concatenated(base.parts, steps))
        return PathNode("path", concatenated((base,), steps))

    def member(self) -> PathNode:
        if self.accept("*"):
            return PathNode(".*")
        if self.accept("**"):
            return PathNode(".**", value=self.levels())
        kind, value, written = self.take()
        if kind == "keyword" and value in METHODS and self.is_op("("):
            return self.method(value)
        if kind == "string":
            return PathNode("key", value=value)
        if kind in ("name", "constant", "keyword"):
            return PathNode("key", value=_unescape(written))
        self.at -= 1
        raise self.fail()

    def method(self, name: str) -> PathNode:
        self.expect("(")
        args: tuple[str | Decimal, ...] = ()
        if name == "datetime" and self.tokens[self.at][0] == "string":
            args = (self.take()[1],)
        elif name in _WITH_PRECISION and not self.is_op(")"):
            args = (self.integer(),)
        elif name == "decimal" and not self.is_op(")"):
            args = self.precision_and_scale()
        self.expect(")")
        self.has_keyvalue |= name == "keyvalue"
        return PathNode("method", value=(name, args))

    def precision_and_scale(self) -> tuple[Decimal, ...]:
        numbers: list[Decimal] = []
        while not numbers or self.accept(","):
            is_negative = self.is_op("+", "-") and self.take()[1] == "-"
            number = self.integer()
            numbers.append(number.copy_negate() if is_negative and number else number)
            if len(numbers) > 2:
                detail = ".decimal() can only have an optional precision[,scale]."
                raise QueryError("invalid input syntax for type jsonpath", "42601", detail=detail)
        return tuple(numbers)

    def levels(self) -> tuple[int, int]:
        if not self.accept("{"):
            return 0, LAST_LEVEL
        low = self.level()
        high = self.level() if self.accept_word("to") else low
        self.expect("}")
        return low, high

    def level(self) -> int:
        return LAST_LEVEL if self.accept_word("last") else int(self.integer())

    def integer(self) -> Decimal:
        kind, value, _ = self.tokens[self.at]
        if kind != "number" or not value.isdigit():
            raise self.fail()
        self.at += 1
        return parse_numeric(value)

    def subscripts(self) -> PathNode:
        if self.accept("*"):
            self.expect("]")
            return PathNode("[*]")
        ranges: list[PathNode] = Pile()
        self.subscript_depth += 1
        while True:
            low = self.additive()
            if self.accept_word("to"):
                ranges.append(PathNode("range", (low, self.additive())))
            else:
                ranges.append(PathNode("range", (low,)))
            if not self.accept(","):
                break
        self.subscript_depth -= 1
        self.expect("]")
        return PathNode("[]", frozen(ranges))


def parse_path(text: str) -> JsonPath:
    """Parse a path. Raises: 42601 for a syntax error."""
    if not any(piece.strip(BLANKS) for piece in sliced.slices(text, sliced.SMALL)):
        raise QueryError(f'invalid input syntax for type jsonpath: "{abridged(text)}"', "22P02")
    try:
        return _Parser(text).path()
    except RecursionError:
        raise QueryError("stack depth limit exceeded", "54001") from None


# Output -------------------------------------------------------------------------------------------


def format_path(path: JsonPath) -> str:
    """PostgreSQL's canonical text."""
    return ("" if path.lax else "strict ") + _format(path.root, brackets=True)


def _format(node: PathNode, *, brackets: bool) -> str:
    yield_point()
    kind, parts = node.kind, node.parts
    if kind in ("string", "variable"):
        return ("$" if kind == "variable" else "") + quote(str(node.value))
    if kind == "number":
        return format(node.value, "f")
    if kind == "path":
        base = _format(parts[0], brackets=True)
        if parts[0].kind == "number":
            base = f"({base})"
        return sliced.enclosed(base, frozen(map(_format_step, parts[1:])), "", "")
    if kind in ("plus", "minus"):
        inner = _operand(parts[0], kind)
        text = ("+" if kind == "plus" else "-") + inner
        return f"({text})" if brackets else text
    if kind == "!":
        return f"!({_format(parts[0], brackets=False)})"
    if kind == "is unknown":
        return f"({_format(parts[0], brackets=False)}) is unknown"
    if kind == "exists":
        return f"exists ({_format(parts[0], brackets=False)})"
    if kind == "like_regex":
        assert isinstance(node.value, tuple), "a pattern and its flags"
        pattern, flags = node.value
        text = f"{_operand(parts[0], 'starts with')} like_regex {quote(pattern)}"
        text += f' flag "{flags}"' if flags else ""
        return f"({text})" if brackets else text
    if kind in _PRIORITY:
        text = f"{_operand(parts[0], kind)} {kind} {_operand(parts[1], kind)}"
        return f"({text})" if brackets else text
    return kind


def _operand(node: PathNode, parent: str) -> str:
    return _format(node, brackets=_PRIORITY.get(node.kind, 6) <= _PRIORITY[parent])


def _format_step(step: PathNode) -> str:
    if step.kind == "key":
        return "." + quote(str(step.value))
    if step.kind == "?":
        return f"?({_format(step.parts[0], brackets=False)})"
    if step.kind == "method":
        assert isinstance(step.value, tuple), "a name and its arguments"
        name, args = step.value
        return f".{name}({','.join(quote(arg) if isinstance(arg, str) else str(arg) for arg in args)})"
    if step.kind == "[]":
        texts = frozen(" to ".join(_format(p, brackets=False) for p in r.parts) for r in step.parts)
        return sliced.enclosed("[", texts, ",", "]")
    if step.kind == ".**":
        assert isinstance(step.value, tuple), "two levels"
        low, high = step.value
        if (low, high) == (0, LAST_LEVEL):
            return ".**"
        names = ["last" if level == LAST_LEVEL else str(level) for level in (low, high)]
        return f".**{{{names[0]}}}" if low == high else f".**{{{names[0]} to {names[1]}}}"
    return step.kind
