"""format(), concat(), quoting, and other functions that convert values of any type to text.

Source: PostgreSQL 15, src/backend/utils/adt/{varlena,quote,ruleutils,misc}.c.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import cache, lru_cache
from operator import length_hint
from typing import Any

from shardforge.encoding.letters import ascii_lower
from shardforge.errors import QueryError, abridged
from shardforge.scheduler import sliced
from shardforge.scheduler.sliced import STRETCH
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql import pgdata
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.functions.strings.text import check_length, concatenate, padded, rtrim
from shardforge.sql.types import oids
from shardforge.sql.types.base import Output, TypeSettings
from shardforge.sql.types.network import format_cidr
from shardforge.sql.types.registry import codec
from shardforge.sql.types.tokens import TokenPattern, quoted_name
from shardforge.sql.types.values import Array

TextOf = Callable[[EvalContext, Any], str]
_TEXTUAL = (oids.TEXT, oids.VARCHAR, oids.BPCHAR, oids.NAME, oids.UNKNOWN, oids.CSTRING)


def text_of(type_oid: int) -> TextOf:
    """Return the function that converts a value to its output text, for functions that accept any type."""
    if type_oid in _TEXTUAL:
        return _unchanged
    return _written_by(codec(type_oid).output)


def _unchanged(_context: EvalContext, value: str) -> str:
    return value


@lru_cache(maxsize=512)
def _written_by(output: Callable[[TypeSettings], Output]) -> TextOf:
    """Return one cached writer per type, because a VARIADIC array may have millions of arguments."""
    return lambda context, value: output(context.settings)(value)


def cast_to_text(type_oid: int) -> TextOf:
    """Return the cast to text, which differs from the output function for boolean, char(n) and inet."""
    if type_oid == oids.BOOL:
        return lambda _context, value: "true" if value else "false"
    if type_oid == oids.BPCHAR:
        return lambda _context, value: rtrim(value)
    if type_oid == oids.INET:
        return lambda _context, value: format_cidr(value)
    return text_of(type_oid)


# ---------------------------------------------------------------- quoting

_PLAIN_IDENTIFIER = re.compile("[a-z_][a-z0-9_]*+")


@cache
def reserved_words() -> frozenset[str]:
    """The keywords that must be quoted when used as identifiers: all but PostgreSQL's unreserved ones."""
    return frozenset(row[0] for row in pgdata.keywords() if row[1] != "U")


@implements("quote_ident")
def quote_ident(name: str) -> str:
    """Quote a name as an SQL identifier, if necessary."""
    if len(name) > STRETCH:
        plain = all(_PLAIN_IDENTIFIER.fullmatch(name[0] + piece) for piece in sliced.slices(name, STRETCH))
        return name if plain else sliced.quoted(name, _in_double_quotes)
    if _PLAIN_IDENTIFIER.fullmatch(name) and name not in reserved_words():
        return name
    return _in_double_quotes(name)


def _in_double_quotes(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


@implements("quote_literal")
def quote_literal(text: str) -> str:
    """Quote text as an SQL literal, using the E'' form if it contains a backslash."""
    if len(text) > STRETCH:
        return sliced.enclosed("E" * (text.find("\\") >= 0), [sliced.quoted(text, _in_quotes)], "", "")
    return "E" + _in_quotes(text) if "\\" in text else _in_quotes(text)


def _in_quotes(text: str) -> str:
    return "'" + text.replace("'", "''").replace("\\", "\\\\") + "'"


@implements("quote_nullable")
def quote_nullable(text: str | None) -> str:
    """The text as a literal, or the word NULL."""
    return "NULL" if text is None else quote_literal(text)


@implements("quote_nullable(anyelement)", "quote_literal(anyelement)", context=True, typed=True)
def quote_nullable_any(arg_types: tuple[int, ...], result_type: int) -> Callable[..., str]:
    """quote_nullable of any value's text. quote_literal is the same function, declared strict."""
    del result_type
    to_text = cast_to_text(arg_types[0])
    return lambda context, value: "NULL" if value is None else quote_literal(to_text(context, value))


# ---------------------------------------------------------------- concat and ||


@implements("text_concat", context=True, typed=True)
def concat(arg_types: tuple[int, ...], result_type: int) -> Callable[..., str]:
    """Concatenate the arguments as text, skipping NULLs."""
    del result_type
    texts = tuple(map(text_of, each(arg_types)))

    def call(context: EvalContext, *args: Any) -> str:
        found = [texts[at](context, arg) for at, arg in enumerate(each(args)) if arg is not None]
        return sliced.enclosed("", found, "", "")

    return call


@implements("text_concat_ws", context=True, typed=True)
def concat_ws(arg_types: tuple[int, ...], result_type: int) -> Callable[..., str | None]:
    """Join the arguments as text with a separator, skipping NULLs."""
    del result_type
    texts = tuple(map(text_of, each(arg_types[1:])))

    def call(context: EvalContext, separator: str | None, *args: Any) -> str | None:
        if separator is None:
            return None
        found = [texts[at](context, arg) for at, arg in enumerate(each(args)) if arg is not None]
        return sliced.enclosed("", found, separator, "")

    return call


@implements("anytextcat(anynonarray,text)", context=True, typed=True)
def anytextcat(arg_types: tuple[int, ...], result_type: int) -> Callable[..., str]:
    """anything || text."""
    del result_type
    to_text = cast_to_text(arg_types[0])
    return lambda context, value, text: concatenate(to_text(context, value), text)


@implements("textanycat(text,anynonarray)", context=True, typed=True)
def textanycat(arg_types: tuple[int, ...], result_type: int) -> Callable[..., str]:
    """text || anything."""
    del result_type
    to_text = cast_to_text(arg_types[1])
    return lambda context, text, value: concatenate(text, to_text(context, value))


# ---------------------------------------------------------------- format

_SPECIFIER = re.compile(r"%(?:(%)|(?:(\d+)\$)?(-*)(?:(\d+)|\*(?:(\d+)\$)?()|)(.)?)", re.DOTALL | re.ASCII)
_LONG_SPECIFIER = TokenPattern(_SPECIFIER.pattern, re.DOTALL)


@implements("text_format", "text_format_nv", context=True, typed=True)
def text_format(arg_types: tuple[int, ...], result_type: int) -> Callable[..., str | None]:
    """format(): %s, %I, %L with positions, widths and the left flag."""
    del result_type
    texts = tuple(map(text_of, each(arg_types[1:])))

    def call(context: EvalContext, template: str | None, *args: Any) -> str | None:
        if template is None:
            return None
        return _Formatter(context, texts, args).format(template)

    return call


def _number(digits: str) -> int:
    """Parse an argument position or a width. Raises: 22003."""
    if len(digits) > 9 and (len(sliced.left_stripped(digits, "0")) > 10 or int(digits[-10:]) >= 2**31):
        raise QueryError("number is out of range", "22003")
    return int(digits[-10:])


class _Formatter:
    """The state of one call of format(), which tracks the next argument."""

    def __init__(self, context: EvalContext, texts: tuple[TextOf, ...], args: tuple[Any, ...]) -> None:
        self.context = context
        self.texts = texts
        self.args = args
        self.next = 0

    def format(self, template: str) -> str:
        """The template with its specifiers replaced."""
        if len(template) <= STRETCH and sum(map(length_hint, each(self.args))) <= STRETCH:
            return _SPECIFIER.sub(self._replace, template)
        return sliced.grown(self._pieces(template))

    def _pieces(self, template: str) -> Iterator[str]:
        at = 0
        while (start := template.find("%", at)) >= 0:
            match = _LONG_SPECIFIER.match(template, start)
            assert match is not None, "all after the percent sign is optional"
            yield template[at:start]
            yield self._replace(match)
            at = match.end()
            yield_point()
        yield template[at:]

    def _take(self, position: str | None) -> int:
        if position is not None:
            self.next = _number(position)
            if self.next == 0:
                raise QueryError("format specifies argument 0, but arguments are numbered from 1", "22023")
        else:
            self.next += 1
        if self.next > len(self.args):
            raise QueryError("too few arguments for format()", "22023")
        return self.next - 1

    def _width(self, literal: str | None, position: str | None, *, star: bool) -> int:
        if literal:
            return _number(literal)
        if not star:
            return 0
        value = self.args[self._take(position)]
        return 0 if value is None else int(value)

    def _replace(self, match: re.Match[str]) -> str:
        if match[1]:
            return "%"
        position, flags, literal, star_position, star, kind = match.group(2, 3, 4, 5, 6, 7)
        if kind is None:
            raise QueryError("unterminated format() type specifier", "22023", hint='For a single "%" use "%%".')
        width = self._width(literal, star_position, star=star is not None)
        if kind not in "sIL":
            raise QueryError(
                f'unrecognized format() type specifier "{kind}"',
                "22023",
                hint='For a single "%" use "%%".',
            )
        index = self._take(position)
        text = self._convert(kind, index)
        if not width or abs(width) <= len(text):
            return text
        check_length(abs(width))
        return padded(text, abs(width) - len(text), " ", on_left=not flags and width > 0)

    def _convert(self, kind: str, index: int) -> str:
        value = self.args[index]
        if value is None:
            if kind == "I":
                raise QueryError("null values cannot be formatted as an SQL identifier", "22004")
            return "NULL" if kind == "L" else ""
        text = self.texts[index](self.context, value)
        return quote_ident(text) if kind == "I" else quote_literal(text) if kind == "L" else text


# ---------------------------------------------------------------- parse_ident

_IDENTIFIER = re.compile(r"[A-Za-z0-9_$\x80-\U0010ffff]*+")
_SPACE = re.compile(r"[ \t\n\r\f\v]*+")


@implements("parse_ident")
def parse_ident(text: str, strict: bool) -> Array:
    """Split a dotted identifier into its parts, folding unquoted parts to lower case."""
    return Array(_identifier_parts(text, strict=strict))


def _identifier_parts(text: str, *, strict: bool) -> Iterator[str]:
    at = 0
    while True:
        part, at = _identifier_part(text, sliced.run_end(_SPACE, text, at), after_dot=at > 0)
        yield part
        at = sliced.run_end(_SPACE, text, at)
        if not text.startswith(".", at):
            break
        at += 1
        yield_point()
    if strict and at < len(text):
        raise _invalid_identifier(text)


def _invalid_identifier(text: str, detail: str = "") -> QueryError:
    return QueryError(f'string is not a valid identifier: "{abridged(text)}"', "22023", detail=detail)


def _identifier_part(text: str, at: int, *, after_dot: bool) -> tuple[str, int]:
    if text[at : at + 1] == '"':
        part, end = quoted_name(text, at)
        if part is None:
            raise _invalid_identifier(text, "String has unclosed double quotes.")
        if not part:
            raise _invalid_identifier(text, "Quoted identifier must not be empty.")
        return part, end
    end = sliced.run_end(_IDENTIFIER, text, at)
    if end > at and text[at] not in "0123456789$":
        return sliced.changed(text[at:end], ascii_lower), end
    if after_dot:
        raise _invalid_identifier(text, 'No valid identifier after ".".')
    if text[at : at + 1] == ".":
        raise _invalid_identifier(text, 'No valid identifier before ".".')
    raise _invalid_identifier(text)
