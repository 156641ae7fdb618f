"""The label path type ltree, and its two pattern types lquery and ltxtquery.

All three are stored as text, which sorts in label order. A pattern is compiled to a regular expression that is matched
against the path with a dot after each label.

Source: PostgreSQL 15, contrib/ltree/{ltree_io,lquery_op,ltxtquery_io,ltxtquery_op}.c.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final

from shardforge.encoding.letters import WIDE_BLANKS, mask_unassigned
from shardforge.encoding.storedtypes import StoredForm
from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, Input, Receive, Send, TypeSettings, bad_binary, has_ascii_ctype, plain
from shardforge.sql.types.encodings import text_receiver, text_sender
from shardforge.sql.types.strings import same
from shardforge.sql.types.tokens import check_short

LABELS_MAX: Final = 65535
_PATH: Final = re.compile(r"[\w.]*+")
_ASCII: Final = re.compile(r"[\x00-\x7f]*+")
_LEVEL: Final = re.compile(r"(?:(\*)|(!?)(\w+[@%*]*(?:\|\w+[@%*]*)*))(?:\{([0-9]*)(,?)([0-9]*)\})?")
_LABEL: Final = r"[^.]+\."
_TOKEN: Final = re.compile(rf"[{WIDE_BLANKS}]*(?:([&|!()])|(\w+)([@%*]*))")


# ---------------------------------------------------------------- paths


def parse_path(text: str) -> str:
    """Validate a path such as `Top.Science`. The empty path has no labels. Raises: 42601."""
    at = 0 if text.startswith(".") else sliced.run_end(_PATH, mask_unassigned(text), 0)
    if 0 <= (empty_label := text.find("..")) < at:
        at = empty_label
    elif text.endswith(".", 0, at):
        at -= 1
    if at < len(text):
        if at < len(text) and text[at] == ".":
            at += 1
        if at == len(text):
            raise QueryError("ltree syntax error", "42601", detail="Unexpected end of input.")
        raise QueryError(f"ltree syntax error at character {at + 1}", "42601")
    if len(text) >= LABELS_MAX and (labels := text.count(".") + 1) > LABELS_MAX:
        raise QueryError(f"number of ltree labels ({labels}) exceeds the maximum allowed (65535)", "54000")
    return text


# ---------------------------------------------------------------- labels


def label_pattern(name: str, modifiers: str) -> str:
    """The regular expression for one label and its dot: @ ignores case, * matches a prefix, % matches words."""
    anything = "[^.]*" if "*" in modifiers else ""
    if "%" in modifiers:
        word_end = "[^._]*" if "*" in modifiers else ""
        words = "".join(rf"(?=(?:[^.]*_)?{re.escape(word)}{word_end}[_.])" for word in name.split("_") if word)
        pattern = words + _LABEL
    else:
        pattern = re.escape(name) + anything + r"\."
    return f"(?i:{pattern})" if "@" in modifiers else pattern


def _variant(text: str) -> str:
    name = text.rstrip("@%*")
    return label_pattern(name, text[len(name) :])


# ---------------------------------------------------------------- lquery


@lru_cache(maxsize=512)
def query_pattern(query: str) -> re.Pattern[str]:
    """A path pattern such as `Top.*.!a|b` as a regular expression. Raises: 42601."""
    check_short(query, "an lquery")
    parts = []
    at = 0
    while True:
        level = _LEVEL.match(query, at)
        if level is None:
            raise _bad_query(query, at)
        star, negated, variants, low, comma, high = level.groups()
        if star:
            count = f"{{{low or 0},{high}}}" if comma else f"{{{low}}}" if low else "*"
            parts.append(f"(?:{_LABEL}){count}")
        else:
            either = "|".join(map(_variant, variants.split("|")))
            pattern = rf"(?!{either}){_LABEL}" if negated else either
            count = "" if low is None else f"{{{low or 0},{high}}}" if comma else f"{{{low}}}"
            parts.append(f"(?:{pattern}){count}")
        at = level.end()
        if at == len(query):
            return re.compile("".join(parts))
        if query[at] != ".":
            raise _bad_query(query, at)
        at += 1


def _bad_query(query: str, at: int) -> QueryError:
    if at >= len(query) or query[at] == "{":
        return QueryError("lquery syntax error", "42601", detail="Unexpected end of input.")
    return QueryError(f"lquery syntax error at character {at + 1}", "42601")


def _parse_query(text: str) -> str:
    query_pattern(text)
    return text


# ---------------------------------------------------------------- ltxtquery


@lru_cache(maxsize=512)
def text_query(text: str, token: re.Pattern[str] = _TOKEN) -> tuple[Any, ...]:
    """`a & (b | !c)` as a tree: ('word', name, modifiers), ('!', x), ('&', x, y), ('|', x, y). Raises: 42601."""
    check_short(text, "the query")
    tokens: deque[tuple[Any, ...]] = deque()
    at, end = 0, len(text.rstrip(WIDE_BLANKS))
    while at < end:
        yield_point()
        found = token.match(text, at)
        if found is None:
            raise QueryError("operand syntax error", "42601")
        tokens.append(found.groups())
        at = found.end()
    tokens.append(("", None, None))

    def operand() -> Any:
        yield_point()
        sign, name, modifiers = tokens.popleft()
        if name is not None:
            return ("word", name, modifiers)
        if sign == "!":
            return ("!", operand())
        if sign == "(":
            inner = either()
            if tokens.popleft()[0] != ")":
                raise QueryError("syntax error", "42601")
            return inner
        raise QueryError("operand syntax error", "42601")

    def chain(sign: str, part: Callable[[], Any]) -> Any:
        left = part()
        while tokens[0][0] == sign:
            tokens.popleft()
            left = (sign, left, part())
        return left

    def either() -> Any:
        return chain("|", lambda: chain("&", operand))

    tree: tuple[Any, ...] = either()
    if len(tokens) != 1:
        raise QueryError("syntax error", "42601")
    return tree


def shown(tree: tuple[Any, ...], *, inside: bool = False) -> str:
    """The tree as text, in PostgreSQL's form."""
    sign = tree[0]
    if sign == "word":
        return f"{tree[1]}{tree[2]}"
    if sign == "!":
        inner = shown(tree[1])
        return f"!{inner}" if tree[1][0] == "word" else f"!( {inner} )"
    text = f"{shown(tree[1], inside=True)} {sign} {shown(tree[2], inside=True)}"
    return f"( {text} )" if sign == "|" and inside else text


def holds(tree: tuple[Any, ...], path: str) -> bool:
    """Whether a path (with a dot after each label) satisfies the query."""
    sign = tree[0]
    if sign == "word":
        return re.search(rf"(?:\A|(?<=\.))(?:{label_pattern(tree[1], tree[2])})", path) is not None
    if sign == "!":
        return not holds(tree[1], path)
    if sign == "&":
        return holds(tree[1], path) and holds(tree[2], path)
    return holds(tree[1], path) or holds(tree[2], path)


# ---------------------------------------------------------------- codecs


def only_ascii(text: str, type_name: str = "ltree") -> str:
    """Check that a text is ASCII, as labels must be under LC_CTYPE C, and return it. Raises: 42601."""
    if not text.isascii():
        raise QueryError(f"{type_name} syntax error at character {sliced.run_end(_ASCII, text, 0) + 1}", "42601")
    return text


def _codec(oid: int, name: str, parse_any: Input) -> Codec:
    """Build a codec for a type whose binary form is a version byte followed by its text."""

    def reader(settings: TypeSettings) -> Input:
        return (lambda text: parse_any(only_ascii(text, name))) if has_ascii_ctype(settings) else parse_any

    def receiver(settings: TypeSettings) -> Receive:
        read, parse = text_receiver(settings), reader(settings)

        def receive(data: bytes) -> str:
            if data[:1] != b"\x01":
                raise bad_binary("unsupported version number")
            made: str = parse(read(data[1:]))
            return made

        return receive

    def sender(settings: TypeSettings) -> Send:
        write = text_sender(settings)
        return lambda value: b"\x01" + write(value)

    return Codec(oid, reader, plain(same), receiver, sender, stored=StoredForm("text"))


CODECS = (
    _codec(oids.LTREE, "ltree", parse_path),
    _codec(oids.LQUERY, "lquery", _parse_query),
    _codec(oids.LTXTQUERY, "ltxtquery", lambda text: shown(text_query(text))),
)
