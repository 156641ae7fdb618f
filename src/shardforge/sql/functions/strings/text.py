"""Text functions. The collation is C, and case follows Unicode's simple mappings, as in C.UTF-8.

Lengths and positions count characters. Source: PostgreSQL 15, src/backend/utils/adt/{varlena,oracle_compat,quote}.c.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import chain
from typing import Any, AnyStr

from shardforge.encoding import letters
from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.sliced import PIECE, SMALL, STRETCH
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.strings import (
    bpchar_coercion,
    format_char,
    parse_char,
    same,
    truncated_name,
    varchar_coercion,
)

LENGTH_BYTES_MAX = 1_073_741_819


def _too_large() -> QueryError:
    return QueryError("requested length too large", "54000")


def check_length(length: int) -> None:
    """Check that a result of `length` characters does not exceed the maximum text size. Raises: 54000."""
    if length > LENGTH_BYTES_MAX:
        raise QueryError("out of memory", "54000", detail=f"Cannot enlarge string buffer to {length} bytes.")


# ---------------------------------------------------------------- case, length, order


implements("upper")(letters.upper)
implements("lower", "casefold")(letters.lower)
implements("upper_ascii")(letters.ascii_upper)
implements("lower_ascii", "casefold_ascii")(letters.ascii_lower)
_ASCII_WORDS = re.compile("[0-9A-Za-z]+")
implements("initcap_ascii")(lambda text: _in_title_case(text, _ASCII_WORDS))


@implements("initcap")
def initcap(text: str) -> str:
    """Convert the first letter of each word (a run of letters and digits) to upper case, and the rest to lower."""
    return _in_title_case(text, letters.runs_of("alnum"))


def _in_title_case(text: str, words: re.Pattern[str]) -> str:
    if len(text) <= STRETCH:
        return words.sub(_capitalized, text)
    # Prepend the previous character to each chunk, to detect whether the chunk starts in the middle of a word.
    return sliced.grown(
        words.sub(_capitalized, (text[at - 1] if at else " ") + piece)[1:]
        for at, piece in zip(range(0, len(text), STRETCH), sliced.slices(text, STRETCH), strict=True)
    )


def _capitalized(word: re.Match[str]) -> str:
    yield_point()
    return letters.upper(word[0][0]) + letters.lower(word[0][1:])


@implements("textoctetlen", "bpcharoctetlen")
def octet_length(text: str) -> int:
    """The length of the text in UTF-8 bytes."""
    if text.isascii():
        return len(text)
    return len(text.encode()) if len(text) <= SMALL else sum(map(octet_length, sliced.slices(text, SMALL)))


implements("textlen")(len)
implements("bit_length(text)")(lambda text: 8 * octet_length(text))
implements("text_reverse")(lambda text: text[::-1])


@implements("repeat")
def repeat(text: str, count: int) -> str:
    """Repeat text `count` times. A negative count returns an empty string."""
    if count > 0 and octet_length(text) * count > LENGTH_BYTES_MAX:
        raise _too_large()
    return text * count if len(text) * count <= PIECE else sliced.grown(cycled(text, len(text) * count))


def cycled[AnyStr: (bytes, str)](text: AnyStr, length: int) -> Iterator[AnyStr]:
    """Repeat `text` up to `length` characters or bytes, in chunks with a yield point after each."""
    block = text * (min(length, PIECE) // len(text) or 1)
    for at in range(0, length, len(block)):
        yield from sliced.slices(block[: length - at], PIECE)


@implements("ascii")
def ascii_code(text: str) -> int:
    """The first character's code point; 0 for an empty text."""
    return ord(text[0]) if text else 0


@implements("chr")
def character(code: int) -> str:
    """The character with this code point."""
    if code < 0:
        raise QueryError("character number must be positive", "22023")
    if code == 0:
        raise QueryError("null character not permitted", "54000")
    if code > 0x10FFFF:
        raise QueryError(f"requested character too large for encoding: {code}", "54000")
    if 0xD800 <= code <= 0xDFFF:
        raise QueryError(f"requested character not valid for encoding: {code}", "54000")
    return chr(code)


# ---------------------------------------------------------------- parts


def _join_long(*values: Any) -> Any:
    """Concatenate long strings or long byte strings."""
    return sliced.enclosed("", values, "", "") if isinstance(values[0], str) else sliced.joined(values)


@implements("text_substr", "bytea_substr", "bitsubstr")
def substring(value: Any, start: int, length: int) -> Any:
    """Return a substring. `start` counts from 1."""
    if length < 0:
        raise QueryError("negative substring length not allowed", "22011")
    first, end = start - 1 if start > 0 else 0, start + length - 1 if start + length > 0 else 0
    return value[first:end]


@implements("text_substr_no_len", "bytea_substr_no_len", "bitsubstr_no_len")
def rest_from(value: Any, start: int) -> Any:
    """Return the substring from position `start` to the end."""
    first = start - 1 if start > 0 else 0
    return value[first:]


@implements("textoverlay", "byteaoverlay", "bitoverlay")
def overlay(value: Any, replacement: Any, start: int, length: int) -> Any:
    """Replace `length` characters, bytes or bits at `start` with `replacement`."""
    if start <= 0:
        raise QueryError("negative substring length not allowed", "22011")
    end = start + length
    if end > 2**31 - 1:
        raise QueryError("integer out of range", "22003")
    if len(value) + len(replacement) <= PIECE:
        return value[: start - 1] + replacement + value[max(end - 1, 0) :]
    return _join_long(value[: start - 1], replacement, rest_from(value, end))


implements("textoverlay_no_len", "byteaoverlay_no_len", "bitoverlay_no_len")(
    lambda value, replacement, start: overlay(value, replacement, start, len(replacement))
)


@implements("textpos", "byteapos")
def position_of(value: Any, part: Any) -> int:
    """The position of a substring, from 1; 0 when it is absent."""
    found: int = value.find(part)
    return found + 1


implements("text_starts_with")(lambda text, prefix: text.startswith(prefix))


@implements("text_left")
def left(text: str, count: int) -> str:
    """Return the first `count` characters, or all but the last -`count` if it is negative."""
    return text[:count]


@implements("text_right")
def right(text: str, count: int) -> str:
    """Return the last `count` characters, or all but the first -`count` if it is negative."""
    if not count:
        return ""
    return text[-count:]


@implements("split_part")
def split_part(text: str, delimiter: str, position: int) -> str:
    """Return the field at a position, counted from the end if negative. Empty if there is no such field."""
    if position == 0:
        raise QueryError("field position must not be zero", "22023")
    if not text:
        return ""
    if len(text) > SMALL and delimiter:
        return _field_of_long_text(text, delimiter, position)
    fields = text.split(delimiter) if delimiter else [text]
    index = position - 1 if position > 0 else len(fields) + position
    return fields[index] if 0 <= index < len(fields) else ""


def _field_of_long_text(text: str, delimiter: str, position: int) -> str:
    index = position - 1 if position > 0 else sum(map(len, sliced.fields(text, delimiter))) + position
    for fields in sliced.fields(text, delimiter):
        if index < len(fields):
            return fields[index] if index >= 0 else ""
        index -= len(fields)
    return ""


# ---------------------------------------------------------------- trimming, padding, replacing


@implements("ltrim", "ltrim1", "bytealtrim")
def ltrim(value: Any, characters: Any = " ") -> Any:
    """Remove these characters from the beginning."""
    return sliced.left_stripped(value, characters)


@implements("rtrim", "rtrim1", "byteartrim")
def rtrim(value: Any, characters: Any = " ") -> Any:
    """Remove these characters from the end."""
    return sliced.right_stripped(value, characters)


@implements("btrim", "btrim1", "byteatrim")
def btrim(value: Any, characters: Any = " ") -> Any:
    """Remove these characters from both ends."""
    return sliced.stripped(value, characters)


def padded(text: str, missing: int, fill: str, *, on_left: bool) -> str:
    """Pad text on the left or right with `missing` characters, repeating `fill` as needed."""
    if len(text) + missing <= PIECE:
        padding = (fill * (missing // len(fill) + 1))[:missing]
        return padding + text if on_left else text + padding
    filler, kept = cycled(fill, missing), sliced.slices(text, PIECE)
    return sliced.grown(chain(filler, kept) if on_left else chain(kept, filler))


@implements("lpad", "lpad(text,integer)")
def lpad(text: str, length: int, fill: str = " ") -> str:
    """Pad text on the left to `length`, or truncate it to that length."""
    if length > LENGTH_BYTES_MAX // 4:
        raise _too_large()
    missing = length - len(text)
    if missing <= 0:
        return left(text, max(length, 0))
    return padded(text, missing, fill, on_left=True) if fill else text


@implements("rpad", "rpad(text,integer)")
def rpad(text: str, length: int, fill: str = " ") -> str:
    """Pad text on the right to `length`, or truncate it to that length."""
    if length > LENGTH_BYTES_MAX // 4:
        raise _too_large()
    missing = length - len(text)
    if missing <= 0:
        return left(text, max(length, 0))
    return padded(text, missing, fill, on_left=False) if fill else text


@implements("replace_text")
def replace(text: str, old: str, new: str) -> str:
    """Replace every occurrence of `old` with `new`. An empty `old` never matches."""
    if not old:
        return text
    if len(text) * len(new) > LENGTH_BYTES_MAX:
        occurrences = sum(map(len, sliced.fields(text, old))) - 1
        check_length(len(text) + occurrences * (len(new) - len(old)))
    return sliced.replaced(text, old, new)


@implements("translate")
def translate(text: str, characters: str, replacements: str) -> str:
    """Map characters to replacements. Those without one are deleted, and a character's first mapping wins."""
    table: dict[int, str] = {}
    for position, char in enumerate(each(characters)):
        table.setdefault(ord(char), replacements[position : position + 1])
    return sliced.translated(text, table)


# ---------------------------------------------------------------- joining (splitting is in `arrays.text`)


@implements("textcat", "byteacat", "bitcat")
def concatenate(a: Any, b: Any) -> Any:
    """a || b."""
    return a + b if len(a) + len(b) <= PIECE else _join_long(a, b)


# ---------------------------------------------------------------- conversions between string types

implements("name_text", "name_bpchar")(same)
implements("char_text", "char_bpchar")(format_char)
implements("bpcharlen")(lambda text: len(rtrim(text)))
implements("text_name")(truncated_name)
implements("bpchar_name")(lambda text: truncated_name(rtrim(text)))


implements("text_char")(parse_char)


@implements("nameconcatoid")
def nameconcatoid(name: str, oid: int) -> str:
    """Return name_oid, truncating the name so that the result fits in a name."""
    suffix = f"_{oid}"
    return name.encode()[: 63 - len(suffix)].decode(errors="ignore") + suffix


@implements("varchar")
def varchar(text: str, typmod: int, explicit: bool) -> Any:
    """The length coercion to varchar(n)."""
    return text if typmod < 5 else varchar_coercion(typmod, explicit)(text)


@implements("bpchar")
def bpchar(text: str, typmod: int, explicit: bool) -> Any:
    """The length coercion to char(n)."""
    if typmod > LENGTH_BYTES_MAX:
        raise _too_large()
    return text if typmod < 5 else bpchar_coercion(typmod, explicit)(text)


# ---------------------------------------------------------------- Unicode


_UNICODE_ESCAPE = re.compile(r"\\(?:(\\)|([0-9a-fA-F]{4})|\+([0-9a-fA-F]{6})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8}))?")


@implements("unistr")
def unistr(text: str) -> str:
    r"""Unicode escapes: \XXXX, \+XXXXXX, \uXXXX, \UXXXXXXXX; surrogate pairs are joined."""
    return sliced.grown(_unescaped(text))


def _unescaped(text: str) -> Iterator[str]:
    at = high = 0
    while (start := text.find("\\", at)) >= 0:
        yield_point()
        match = _UNICODE_ESCAPE.match(text, start)
        assert match is not None, "all after the backslash is optional"
        if high and start > at:
            raise _invalid_surrogate()
        yield text[at:start]
        at = match.end()
        digits = match[2] or match[3] or match[4] or match[5]
        code = ord("\\") if match[1] else _code_point(digits)
        if (0xDC00 <= code <= 0xDFFF) != bool(high):
            raise _invalid_surrogate()
        if 0xD800 <= code <= 0xDBFF:
            high = code
            continue
        yield chr(((high & 0x3FF) << 10) + 0x10000 + (code & 0x3FF) if high else code)
        high = 0
    if high:
        raise _invalid_surrogate()
    yield text[at:]


def _invalid_surrogate() -> QueryError:
    return QueryError("invalid Unicode surrogate pair", "42601")


def _code_point(digits: str | None) -> int:
    if digits is None:
        raise QueryError(
            "invalid Unicode escape",
            "42601",
            hint="Unicode escapes must be \\XXXX, \\+XXXXXX, \\uXXXX, or \\UXXXXXXXX.",
        )
    code = int(digits, 16)
    if code == 0 or code > 0x10FFFF:
        raise QueryError("invalid Unicode code point: %04X" % code, "22023")  # noqa: UP031
    return code
