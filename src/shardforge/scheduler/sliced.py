"""Copies of large values, and looks through them, that do not keep the event loop.

A copy of 50 MB takes 25 ms, most of it for fresh memory. So one is made piece by piece, with a breath after each.
Pieces of bytes are joined on a thread: CPython lets the interpreter go while it joins many bytes. Pieces of text are
added to a text that nothing else refers to, which grows in place (`grown`).

    copies.part(body, start, end)       body[start:end]
    copies.encoded(text)                text.encode()
    copies.decoded(data)                data.decode()
    copies.find(data, sought)           data.find(sought)
    copies.changed(text, str.upper)     text.upper()
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from operator import itemgetter, methodcaller
from typing import Any, Final

from shardforge.scheduler.text_moves import LONG, filled
from shardforge.scheduler.yielding import each, on_thread, yield_point

PIECE: Final = 1 << 20
"""A value up to this size is copied at once."""
SMALL: Final = 1 << 16
"""To write so much costs less where it is joined with others."""
STRETCH: Final = 1 << 13
"""So many characters are converted or escaped at once: that costs up to a hundred times as much as a copy."""
TEXTS: Final = 10_000
"""So many short texts are joined at once."""
_SPACES: Final = "".join(filter(str.isspace, map(chr, range(0x3001))))


def joined(pieces: Sequence[bytes]) -> bytes:
    """The pieces as one."""
    return on_thread(b"".join, pieces) if sum(map(len, pieces)) > PIECE else b"".join(pieces)


def divided(pieces: Sequence[bytes], size: int) -> tuple[list[bytes], list[bytes]]:
    """The first `size` bytes of the pieces, and the rest."""
    first: list[bytes] = []
    rest: list[bytes] = []
    for piece in pieces:  # a compiled slice is a copy, even of a whole piece
        if len(piece) <= size:
            first.append(piece)
        elif not size:
            rest.append(piece)
        else:
            first.append(piece[:size])
            rest.append(piece[size:])
        size -= min(len(piece), size)
    return first, rest


def gathered(pieces: Sequence[bytes], size: int) -> list[bytes]:
    """Pieces of `size` bytes in all as fewer pieces, for a socket. No large piece is copied."""
    if size <= PIECE:
        return [b"".join(pieces)]
    found: list[bytes] = []
    small: list[bytes] = []
    for piece in pieces:
        if len(piece) <= SMALL:
            small.append(piece)
            continue
        found.append(b"".join(small))
        found.append(piece)
        small = []
    found.append(b"".join(small))
    return [data for data in found if data]


def part(data: bytes, start: int, end: int) -> bytes:
    """`data[start:end]`."""
    if end - start <= PIECE:
        return data[start:end]
    pieces: list[bytes] = []
    for at in range(start, end, PIECE):
        pieces.append(data[at : min(at + PIECE, end)])
        yield_point()
    return joined(pieces)


def encoded(text: str, errors: str = "strict") -> bytes:
    """`text.encode()`. Raises: UnicodeEncodeError, whose `object` is a piece of the text."""
    if len(text) <= PIECE:
        return text.encode("utf-8", errors)
    pieces: list[bytes] = []
    for at in range(0, len(text), PIECE):
        pieces.append(text[at : at + PIECE].encode("utf-8", errors))
        yield_point()
    return joined(pieces)


def slices(data: Any, size: int) -> Iterator[Any]:
    """Text, bytes or a sequence in slices of `size`, with a breath after each."""
    for at in range(0, len(data), size):
        yield data[at : at + size]
        yield_point()


def grown(pieces: Iterable[str]) -> str:
    """`"".join(pieces)`, for an iterator that breathes. Each piece is freed as soon as it is added."""
    found, left = "", _short(pieces)
    for piece in left:
        if len(found) + len(piece) >= LONG:
            return filled(chain((found, piece), left))
        found += piece  # compiled, this is in place only where both are declared to be texts
    return found


def _short(pieces: Iterable[str]) -> Iterator[str]:
    for piece in pieces:
        if len(piece) <= SMALL:
            yield piece
        else:
            yield from slices(piece, PIECE)


def changed(text: str, change: Callable[[str], str]) -> str:
    """`change(text)`, for a change that treats each character by itself."""
    return change(text) if len(text) <= STRETCH else grown(map(change, slices(text, STRETCH)))


def quoted(text: str, quote: Callable[[str], str]) -> str:
    """`quote(text)`, for a function that escapes each character by itself and puts one quotation mark at each end."""
    marks = quote("")
    return grown(chain(marks[0], map(itemgetter(slice(1, -1)), map(quote, slices(text, STRETCH))), marks[1]))


def translated(text: str, table: Mapping[int, int] | Mapping[int, str]) -> str:
    """`text.translate(table)`."""
    return changed(text, methodcaller("translate", table))


def backwards(text: str) -> str:
    """`text[::-1]`."""
    if len(text) <= PIECE:
        return text[::-1]
    return grown(_backwards(text))


def _backwards(text: str) -> Iterator[str]:
    for end in range(len(text), 0, -PIECE):
        yield text[max(end - PIECE, 0) : end][::-1]
        yield_point()


def decoded(data: bytes) -> str:
    """`data.decode()`. Raises: UnicodeDecodeError, of all the data."""
    if len(data) <= PIECE:
        return data.decode()
    return grown(_decoded(data))


def _decoded(data: bytes) -> Iterator[str]:
    start, total = 0, len(data)
    while start < total:
        end = min(start + PIECE, total)
        for _ in range(3):  # not amid a character
            if end < total and data[end] & 0xC0 == 0x80:
                end += 1
        try:
            piece = data[start:end].decode()
        except UnicodeDecodeError as error:
            raise UnicodeDecodeError(
                error.encoding, data, start + error.start, start + error.end, error.reason
            ) from None
        yield piece
        start = end
        yield_point()


def cut(text: str, start: int, end: int) -> str:
    """`text[start:end]`."""
    if end - start <= PIECE or end - start == len(text):
        return text[start:end]
    return grown(_cut(text, start, end))


def _cut(text: str, start: int, end: int) -> Iterator[str]:
    for at in range(start, end, PIECE):
        yield text[at : min(at + PIECE, end)]
        yield_point()


def section(value: Any, start: int, end: int) -> Any:
    """`value[start:end]` of text or bytes; neither bound is negative."""
    if len(value) <= PIECE:
        return value[start:end]
    end = min(end, len(value))
    return cut(value, start, end) if isinstance(value, str) else part(value, start, end)


def run_end(run: re.Pattern[str], text: str, start: int) -> int:
    """`run.match(text, start).end()`, for a pattern that matches any number of some characters."""
    while True:
        found = run.match(text, start, start + SMALL)
        assert found is not None, "an empty run always matches"
        end = found.end()
        if end < start + SMALL:
            return end
        start = end
        yield_point()


def _fewer(characters: Any) -> Any:
    """The same set of characters or bytes with fewer repetitions: each call of `strip` reads all of them."""
    if len(characters) <= SMALL:
        return characters
    sets = map(set, slices(characters, SMALL))
    return grown(map("".join, sets)) if isinstance(characters, str) else b"".join(map(bytes, sets))


def left_stripped(value: Any, characters: Any) -> Any:
    """`value.lstrip(characters)`, of text or bytes."""
    if (len(value) or 1) * len(characters) <= SMALL:
        return value.lstrip(characters)
    characters = _fewer(characters)
    start = 0
    for piece in slices(value, SMALL // len(characters) or 1):
        kept = len(piece.lstrip(characters))
        start += len(piece) - kept
        if kept:
            break
    return section(value, start, len(value))


def right_stripped(value: Any, characters: Any) -> Any:
    """`value.rstrip(characters)`."""
    if (len(value) or 1) * len(characters) <= SMALL:
        return value.rstrip(characters)
    characters = _fewer(characters)
    size = SMALL // len(characters) or 1
    for end in range(len(value), 0, -size):
        start = max(end - size, 0)
        if kept := len(value[start:end].rstrip(characters)):
            return section(value, 0, start + kept)
        yield_point()
    return value[:0]


def stripped(value: Any, characters: Any) -> Any:
    """`value.strip(characters)`."""
    if (len(value) or 1) * len(characters) <= SMALL:
        return value.strip(characters)
    return right_stripped(left_stripped(value, characters), characters)


def trimmed(text: str) -> str:
    """`text.strip()`."""
    return text.strip() if len(text) <= SMALL else str(stripped(text, _SPACES))


def text_of(pieces: list[str]) -> str:
    """`"".join(pieces)`. The list is emptied, so that a large first piece can grow in place."""
    if sum(map(len, pieces)) <= PIECE:
        found = "".join(pieces)
    elif not all(map(str.isascii, pieces)):
        found = grown(each(pieces))
    else:
        found = pieces.pop(0)
        for piece in pieces:
            found += piece
            yield_point()
    pieces.clear()
    return found


def enclosed(first: str, texts: Sequence[str], separator: str, last: str) -> str:
    """`first + separator.join(texts) + last`."""
    if len(texts) <= TEXTS and _are_short(texts, separator):
        return first + separator.join(texts) + last
    return grown(chain((first,), between(_portions(texts, separator), separator), (last,)))


def _portions(texts: Sequence[str], separator: str) -> Iterator[str]:
    for some in slices(texts, TEXTS):
        yield from [separator.join(some)] if _are_short(some, separator) else some


def _are_short(texts: Sequence[str], separator: str) -> bool:
    size = len(separator) * len(texts)
    for text in texts:
        size += len(text)
    return size <= PIECE


def fields(text: str, separator: str) -> Iterator[list[str]]:
    """`text.split(separator)` in portions, with a breath after each."""
    start = 0
    while len(text) - start > SMALL:
        some = text[start : start + SMALL].split(separator)
        rest = some.pop()  # a separator may be cut
        if some:
            yield some
            start += SMALL - len(rest)
        else:
            end = find(text, separator, start)
            yield [cut(text, start, len(text) if end < 0 else end)]
            if end < 0:
                return
            start = end + len(separator)
        yield_point()
    yield text[start:].split(separator)


def split(text: str, separator: str) -> Iterable[str]:
    """`text.split(separator)`, for a loop that does more with each field than to copy it."""
    return text.split(separator) if len(text) <= STRETCH else chain.from_iterable(map(each, fields(text, separator)))


def replaced(text: str, old: str, new: str) -> str:
    """`text.replace(old, new)`, where `old` is not empty."""
    if len(text) <= SMALL and len(text) * len(new) <= PIECE:
        return text.replace(old, new)
    if len(old) > SMALL or len(new) > PIECE:
        return grown(between(split(text, old), new))
    return grown(_replaced_pieces(text, old, new))


def between(texts: Iterable[str], separator: str) -> Iterator[str]:
    """The pieces of `separator.join(texts)`, with a breath after each text."""
    before = ""
    for text in texts:
        yield before
        yield text
        before = separator
        yield_point()


def _replaced_pieces(text: str, old: str, new: str) -> Iterator[str]:
    size = min(SMALL, PIECE // (len(new) + 1) * len(old)) + 2 * len(old)
    start = 0
    while len(text) - start > size:
        some = text[start : start + size].split(old)
        left = min(len(some[-1]), len(old) - 1)  # an occurrence may be cut
        some[-1] = some[-1][: len(some[-1]) - left]
        yield new.join(some)
        start += size - left
        yield_point()
    yield text[start:].replace(old, new)


def count(data: Any, sought: Any) -> int:
    """`data.count(sought)`, for one character or byte."""
    found = 0
    for start in range(0, len(data), PIECE):
        found += data.count(sought, start, start + PIECE)
        yield_point()
    return found


def find(data: Any, sought: Any, start: int = 0) -> int:
    """`data.find(sought, start)`, in text or bytes."""
    total, more = len(data), len(sought) - 1
    if more >= SMALL:
        return _find_long(data, sought, start)
    found: int
    while total - start > PIECE:
        found = data.find(sought, start, start + PIECE + more)
        if found >= 0:
            return found
        start += PIECE
        yield_point()
    found = data.find(sought, start)
    return found


def _find_long(data: Any, sought: Any, start: int) -> int:
    """Python reads all that is sought before each search. So its pieces are sought in turn, until all fit one place."""
    at = fitting = 0
    while start + len(sought) <= len(data):
        if fitting == len(sought):
            return start
        piece = sought[at : at + SMALL]
        if not data.startswith(piece, start + at):
            found = find(data, piece, start + at)
            if found < 0:
                break
            start, fitting = found - at, 0
        fitting += len(piece)
        at = (at + len(piece)) % len(sought)
        yield_point()
    return -1
