"""Processes long text and bytes in slices, yielding to the event loop after each.

A single copy, search or slice of a value can use plain Python, at about half a millisecond per megabyte. These
functions are for operations that cost many times as much (converting, escaping, matching, splitting), or that make
several copies in a row. On 50 MB in one call, such an operation would delay heartbeats enough to cause an election.

    sliced.encoded(text)               text.encode()
    sliced.changed(text, str.upper)    text.upper()
    sliced.joined(pieces)              b"".join(pieces), on a thread: CPython releases the GIL for it
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from operator import itemgetter, methodcaller
from sys import getsizeof
from typing import Any, Final

from shardforge.scheduler.metering import make_room
from shardforge.scheduler.yielding import each, on_thread, yield_point

PIECE: Final = 1 << 20
"""The largest value that is copied in one call."""
SMALL: Final = 1 << 16
"""A piece up to this size is cheaper to join with others than to write separately."""
STRETCH: Final = 1 << 13
"""The number of characters converted or escaped in one call, which costs up to a hundred times as much as a copy."""
TEXTS: Final = 10_000
"""The number of short strings joined in one call."""
_WIDE_HEADER_BYTES: Final = getsizeof(chr(256)) - 4


def joined(pieces: Sequence[bytes]) -> bytes:
    """Like `b"".join(pieces)`. A large result is built on a thread."""
    size = sum(map(len, pieces))
    if size <= PIECE:
        return b"".join(pieces)
    make_room(size, for_thread=True)
    return on_thread(b"".join, pieces)


def divided(pieces: Sequence[bytes], size: int) -> tuple[list[bytes], list[bytes]]:
    """Split the pieces into their first `size` bytes and the remainder."""
    first: list[bytes] = []
    rest: list[bytes] = []
    for piece in pieces:  # in compiled code a slice always copies, even a whole piece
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
    """Coalesce small pieces for writing to a socket. `size` is the total length. Large pieces are not copied."""
    if size <= PIECE:
        return [b"".join(pieces)]
    chunks: list[bytes] = []
    small: list[bytes] = []
    for piece in pieces:
        if len(piece) <= SMALL:
            small.append(piece)
            continue
        chunks.append(b"".join(small))
        chunks.append(piece)
        small = []
    chunks.append(b"".join(small))
    return [data for data in chunks if data]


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
    """Iterate over text, bytes or a sequence in slices of `size`, with a yield point after each."""
    for at in range(0, len(data), size):
        yield data[at : at + size]
        yield_point()


def grown(pieces: Iterable[str]) -> str:
    """Like `"".join(pieces)`, for an iterator with yield points. Each piece is freed as soon as it is appended.

    A long string grows only while there is enough memory for a copy of it, because most consumers copy it in one call.
    """
    result = ""
    width, checked_bytes = 1, 0
    for piece in pieces:
        length = len(result) + len(piece)
        if length > PIECE:
            if not checked_bytes:
                width = _width(result)
            width = max(width, _width(piece))
            if length * width > checked_bytes + PIECE:
                checked_bytes = length * width
                make_room(checked_bytes)
        result += piece  # compiled code appends in place only if both are declared as str
    return result


def _width(text: str) -> int:
    """The approximate bytes per character. Python stores all characters of a string at the width of the widest."""
    if text.isascii():
        return 1
    return min((getsizeof(text) - _WIDE_HEADER_BYTES) // (len(text) + 1), 4)


def changed(text: str, change: Callable[[str], str]) -> str:
    """`change(text)`, for a function that maps each character independently."""
    return change(text) if len(text) <= STRETCH else grown(map(change, slices(text, STRETCH)))


def quoted(text: str, quote: Callable[[str], str]) -> str:
    """`quote(text)`, for a function that escapes each character independently and adds a quote at each end."""
    marks = quote("")
    return grown(chain(marks[0], map(itemgetter(slice(1, -1)), map(quote, slices(text, STRETCH))), marks[1]))


def translated(text: str, table: Mapping[int, int] | Mapping[int, str]) -> str:
    """`text.translate(table)`."""
    return changed(text, methodcaller("translate", table))


def decoded(data: bytes) -> str:
    """`data.decode()`. Raises: UnicodeDecodeError, with positions relative to the whole input."""
    if len(data) <= PIECE:
        return data.decode()
    return grown(_decoded_pieces(data))


def _decoded_pieces(data: bytes) -> Iterator[str]:
    start, total = 0, len(data)
    while start < total:
        end = min(start + PIECE, total)
        for _ in range(3):  # do not split a character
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


def run_end(run: re.Pattern[str], text: str, start: int) -> int:
    """`run.match(text, start).end()`, for a pattern that matches zero or more characters from a set."""
    while True:
        found = run.match(text, start, start + SMALL)
        assert found is not None, "an empty run always matches"
        end = found.end()
        if end < start + SMALL:
            return end
        start = end
        yield_point()


def _deduplicated(characters: Any) -> Any:
    """Remove most duplicates from a set of characters or bytes, because each call of `strip` scans all of them."""
    if len(characters) <= SMALL:
        return characters
    sets = map(set, slices(characters, SMALL))
    return grown(map("".join, sets)) if isinstance(characters, str) else b"".join(map(bytes, sets))


def left_stripped(value: Any, characters: Any) -> Any:
    """`value.lstrip(characters)`, of text or bytes."""
    if (len(value) or 1) * len(characters) <= SMALL:
        return value.lstrip(characters)
    characters = _deduplicated(characters)
    start = 0
    for piece in slices(value, SMALL // len(characters) or 1):
        kept = len(piece.lstrip(characters))
        start += len(piece) - kept
        if kept:
            break
    return value[start:]


def right_stripped(value: Any, characters: Any) -> Any:
    """`value.rstrip(characters)`."""
    if (len(value) or 1) * len(characters) <= SMALL:
        return value.rstrip(characters)
    characters = _deduplicated(characters)
    size = SMALL // len(characters) or 1
    for end in range(len(value), 0, -size):
        start = max(end - size, 0)
        if kept := len(value[start:end].rstrip(characters)):
            return value[: start + kept]
        yield_point()
    return value[:0]


def stripped(value: Any, characters: Any) -> Any:
    """`value.strip(characters)`."""
    if (len(value) or 1) * len(characters) <= SMALL:
        return value.strip(characters)
    return right_stripped(left_stripped(value, characters), characters)


def enclosed(first: str, texts: Sequence[str], separator: str, last: str) -> str:
    """`first + separator.join(texts) + last`."""
    if len(texts) <= TEXTS and _are_short(texts, separator):
        return first + separator.join(texts) + last
    return grown(chain((first,), between(_joined_batches(texts, separator), separator), (last,)))


def _joined_batches(texts: Sequence[str], separator: str) -> Iterator[str]:
    for batch in slices(texts, TEXTS):
        yield from [separator.join(batch)] if _are_short(batch, separator) else batch


def _are_short(texts: Sequence[str], separator: str) -> bool:
    size = len(separator) * len(texts)
    for text in texts:
        size += len(text)
    return size <= PIECE


def fields(text: str, separator: str) -> Iterator[list[str]]:
    """`text.split(separator)` in batches, with a yield point after each."""
    start = 0
    while len(text) - start > SMALL:
        batch = text[start : start + SMALL].split(separator)
        tail = batch.pop()  # a separator may span two slices
        if batch:
            yield batch
            start += SMALL - len(tail)
        else:
            end = text.find(separator, start)
            yield [text[start:] if end < 0 else text[start:end]]
            if end < 0:
                return
            start = end + len(separator)
        yield_point()
    yield text[start:].split(separator)


def split(text: str, separator: str) -> Iterable[str]:
    """`text.split(separator)`, for a loop that does more with each field than copy it."""
    return text.split(separator) if len(text) <= STRETCH else chain.from_iterable(map(each, fields(text, separator)))


def replaced(text: str, old: str, new: str) -> str:
    """`text.replace(old, new)`, where `old` is not empty."""
    if len(text) <= SMALL and len(text) * len(new) <= PIECE:
        return text.replace(old, new)
    if len(old) > SMALL or len(new) > PIECE:
        return grown(between(split(text, old), new))
    return grown(_replaced_pieces(text, old, new))


def between(texts: Iterable[str], separator: str) -> Iterator[str]:
    """The pieces of `separator.join(texts)`, with a yield point after each text."""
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
        segments = text[start : start + size].split(old)
        overlap = min(len(segments[-1]), len(old) - 1)  # an occurrence may span two slices
        segments[-1] = segments[-1][: len(segments[-1]) - overlap]
        yield new.join(segments)
        start += size - overlap
        yield_point()
    yield text[start:].replace(old, new)
