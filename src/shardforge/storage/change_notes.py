"""Maintains *change notes*, a bounded record of which keys of an engine received versions, and up to which timestamp.

`changes` uses the notes to find what has changed without scanning everything. They are stored under these keys:

    n               the head: the floor, and the newest timestamp of each page
    n 0 <slot:2>    the note of one batch: its newest timestamp, its keys, and the spans of its files
    n 1 <slot:2>    a page: the notes of a few hundred batches

A note is written in the batch that it describes, so a crash, compaction, split or copy of the engine preserves both or
neither. The pages may take 1/512 of the engine's size, and at least two megabytes. Beyond that the oldest page is
overwritten, which raises the *floor*, the timestamp above which the notes are complete. Each replica writes its own
notes, and they may differ.

Invariant: every version later than the floor is covered by a note whose timestamp is at least as late. The same holds
for deletion records. A note may cover keys that have not changed. An engine without a head has no known floor.

PURE.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from contextlib import closing
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from shardforge import limits
from shardforge.encoding.keys import prefix_end
from shardforge.ids import INFINITY, Bounds
from shardforge.scheduler.yielding import yield_point
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine, Reader, Write

NOTES_MAX: Final = 512
PAGE_BYTES: Final = limits.declare(__name__, "PAGE_BYTES", 32 << 10, small=400)
"""Single notes are combined into a page when they reach this size, or number `NOTES_MAX`."""
PAGES_MIN: Final = 64
PAGES_MAX: Final = 4096
ENGINE_BYTES_A_PAGE: Final = 16 << 20
SPANS_MAX: Final = limits.declare(__name__, "SPANS_MAX", 50_000, small=5)
"""A reader holds about this many spans at a time, and rereads the notes for the next ones."""
KEYS_MAX: Final = limits.declare(__name__, "KEYS_MAX", 4096, small=4)
"""A batch with more keys is recorded by their common prefixes. A large commit arrives in smaller batches."""
KEY_BYTES: Final = 96
"""Longer keys are truncated to this length in a note."""
_INDEX_PREFIX_BYTES: Final = 9
"""A key prefix of this length still identifies a table's index."""
_SURVEYED_MAX: Final = limits.declare(__name__, "_SURVEYED_MAX", 4096, small=8)
"""When notes start in an engine with fewer pairs than this, the floor is found by scanning those pairs."""

_HEAD: Final = mvcc.NOTES[0]
_NOTE: Final = _HEAD + b"\x00"
_PAGE: Final = _HEAD + b"\x01"
_END: Final = b"\xff"

type Stretch = tuple[int, bytes, bytes]
"""The newest timestamp, first key and last key of versions that were added in bulk, such as from a file."""
type _Note = tuple[int, list[bytes], list[Bounds]]
type _Head = tuple[int, int, list[int]]
"""The floor, the total number of pages ever written, and the newest timestamp in each slot."""

_slot: Final = struct.Struct(">H").pack
_page_start: Final = struct.Struct(">BH").pack
_ARRAY: Final = 0xDC
"""MessagePack's type byte for an array with a two-byte length."""
_encode: Final = msgspec.msgpack.Encoder().encode
_decode_note: Final = msgspec.msgpack.Decoder(_Note).decode
_decode_page: Final = msgspec.msgpack.Decoder(list[_Note]).decode
_decode_head: Final = msgspec.msgpack.Decoder(_Head).decode
_NOTE_KEYS: Final = [_NOTE + _slot(number) for number in range(NOTES_MAX)]


class Changed(NamedTuple):
    """Between `start` and `end`, user keys have changed only within these sorted, disjoint spans."""

    start: bytes
    end: bytes
    spans: list[Bounds]


_EVERYTHING: Final = Changed(b"", _END, [(b"", _END)])


class ChangeNotes:
    """The change notes of one engine. Create a new instance whenever the engine's state is replaced."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._loaded = False
        self._head: _Head | None = None
        self._notes: list[bytes] = []
        """The notes that are not in a page yet."""
        self._size = 0
        self._notes_newest = 0
        self._floor_bound = 0
        """An upper bound on the unknown floor, as supplied by `bound`, or 0. The next batch stores it in the head."""
        self._dropped_newest = 0
        """The newest timestamp among the notes that `dropping_writes` has dropped. No floor may be lower."""
        self._pending_note = b""
        self._pending_newest = 0
        self._pending_head: _Head | None = None
        self._pending_page = False
        """The four `_pending_note` fields hold the changes that the batch in progress makes to the notes."""

    # ---- writing ---------------------------------------------------------------------------------

    def writes(self, keys: list[bytes], newest: int, stretches: Sequence[Stretch]) -> list[Write]:
        """Return the note writes to add to a batch that has versions of `keys` up to the timestamp `newest`.

        Call `written` once the engine has applied them.
        """
        self._pending_note, self._pending_head, self._pending_page = b"", None, False
        if not self._loaded:
            self._load()
        head = self._head
        if head is None:  # a new shard's first batch starts the notes, so its floor is 0
            head = self._pending_head = (_scan_floor(self._engine), 0, [])
        if self._floor_bound:
            head = self._pending_head = (min(head[0], self._floor_bound), head[1], head[2])
        writes: list[Write] = []
        if keys or stretches:
            note = self._note(keys, newest, stretches)
            if len(self._notes) >= NOTES_MAX or self._size + len(note) > PAGE_BYTES:
                page = b"".join([_page_start(_ARRAY, len(self._notes) + 1), *self._notes, note])
                at = _next_slot(head[2], self._engine.approximate_size())
                writes.append((_PAGE + _slot(at), page))
                self._pending_head = _with_page(head, at, max(self._notes_newest, self._pending_newest))
                self._pending_page = True
            else:
                writes.append((_NOTE_KEYS[len(self._notes)], note))
                self._pending_note = note
        if self._pending_head is not None:
            writes.append((_HEAD, _encode(self._pending_head)))
        return writes

    def dropping_writes(self) -> list[Write]:
        """Replace the last result of `writes` with writes that remove all notes, and raise the floor instead."""
        head = self._pending_head or self._head
        assert head is not None, "the first batch starts the notes"
        covered = [self._pending_newest, self._notes_newest, *head[2]]
        self._dropped_newest = max(self._dropped_newest, max(covered))
        self._floor_bound = 0  # it is in the head
        self._pending_note, self._pending_page = b"", True
        self._pending_head = (max(head[0], self._dropped_newest), head[1], [])
        stored = [*_NOTE_KEYS, *[_PAGE + _slot(at) for at in range(len(head[2]))]]
        writes: list[Write] = [(key, None) for key in stored]
        writes.append((_HEAD, _encode(self._pending_head)))
        return writes

    def _note(self, written: list[bytes], newest: int, stretches: Sequence[Stretch]) -> bytes:
        keys = [key if len(key) <= KEY_BYTES else key[:KEY_BYTES] for key in written]
        spans: list[Bounds] = []
        for latest, first, last in stretches:
            newest = max(newest, latest)
            spans.append((first[:KEY_BYTES], _prefix_upper_bound(last[:KEY_BYTES])))
        self._pending_newest = newest
        return _encode((newest, _prefixes(keys) if len(keys) > KEYS_MAX else keys, spans))

    def written(self) -> None:
        """Record that the engine has applied the last result of `writes`."""
        if self._pending_head is not None:
            self._head = self._pending_head
            if self._head[0] <= self._floor_bound:
                self._floor_bound = 0
        if self._pending_page:
            self._notes, self._size, self._notes_newest = [], 0, 0
        elif self._pending_note:
            self._add(self._pending_note, self._pending_newest)

    def _add(self, note: bytes, newest: int) -> None:
        self._notes.append(note)
        self._size += len(note)
        self._notes_newest = max(self._notes_newest, newest)

    def _load(self) -> None:
        """Load the head and the single notes. Some of these may already be in a page, and are then stored twice."""
        try:
            head = self._engine.get(_HEAD)
            notes = [] if head is None else list(self._engine.scan(_NOTE, _PAGE))
        except DamageError:  # writes continue despite corruption, and the notes restart
            head, notes = None, []
        self._head = None if head is None else _decode_head(head)
        for _, note in notes:
            self._add(note, _decode_note(note)[0])
        self._loaded = True

    # ---- reading ---------------------------------------------------------------------------------

    def is_floor_unknown(self) -> bool:
        """Whether the floor is unknown, so that the notes cannot rule out any change."""
        if not self._loaded:
            self._load()
        return not self._floor_bound and (self._head is None or self._head[0] == INFINITY)

    def bound(self, timestamp: int) -> None:
        """Supply a floor when `is_floor_unknown` has returned True.

        The caller guarantees that no version written before that call is later than `timestamp`.
        """
        self._floor_bound = max(timestamp, self._dropped_newest)

    def changed_spans(self, after: int, start: bytes) -> Changed:
        """Return the first spans of user keys from `start` that may have versions later than `after`. May yield."""
        if not self._loaded:
            self._load()
        floor, _, pages = self._head or (INFINITY, 0, [])
        bound = self._floor_bound or INFINITY
        if max(min(floor, bound), self._notes_newest, *pages) <= after:
            return Changed(b"", _END, [])
        try:
            with closing(self._engine.snapshot()) as state:  # a thread may be writing a batch
                return _changed_spans(state, after, bound, start)
        except DamageError:  # the rows themselves may be intact
            return _EVERYTHING


def give_up() -> Write:
    """Return the write that restarts the notes, for an engine that may have lost some of them."""
    return _HEAD, None


def _next_slot(pages: list[int], engine_bytes: int) -> int:
    """Return a new slot if the engine's size allows one, and otherwise the slot of the oldest page."""
    has_room = len(pages) < min(PAGES_MAX, max(PAGES_MIN, engine_bytes // ENGINE_BYTES_A_PAGE))
    return len(pages) if has_room else pages.index(min(pages))


def _with_page(head: _Head, at: int, newest: int) -> _Head:
    """Return the head after writing a page to slot `at`. Overwriting a page raises the floor to its timestamp."""
    floor, count, pages = head
    return max([floor, *pages[at : at + 1]]), count + 1, [*pages[:at], newest, *pages[at + 1 :]]


def _prefix_upper_bound(prefix: bytes) -> bytes:
    return prefix_end(prefix) if prefix.strip(b"\xff") else _END


def _prefixes(keys: list[bytes]) -> list[bytes]:
    """Return at most `KEYS_MAX` prefixes that cover the keys. Adjacent keys, as in a load, lose only a byte or two."""
    cut = 1
    while len(keys) > KEYS_MAX:
        if cut > KEY_BYTES:
            return [b""]
        keys = list(dict.fromkeys([key[: max(_INDEX_PREFIX_BYTES, len(key) - cut)] for key in keys]))
        cut *= 2
    return keys


def _scan_floor(engine: Engine) -> int:
    """Return a small engine's newest timestamp, or INFINITY if the engine is large or may be about to link files."""
    try:
        versions = list(islice(engine.keys(b"v", b"w"), _SURVEYED_MAX))
        deletions = list(islice(engine.scan(b"t", b"u"), _SURVEYED_MAX))
        if len(versions) + len(deletions) >= _SURVEYED_MAX or engine.first_stub(b"i", b"j") is not None:
            return INFINITY
    except DamageError:
        return INFINITY
    return max([0, *[mvcc.time_of(key, b"") for key in versions], *[mvcc.time_of(*pair) for pair in deletions]])


def _changed_spans(state: Reader, after: int, bound: int, start: bytes) -> Changed:
    head = state.get(_HEAD)
    floor, _, pages = (INFINITY, 0, []) if head is None else _decode_head(head)
    if min(floor, bound) > after:
        return _EVERYTHING
    end = _END
    spans = _named([_decode_note(note) for _, note in state.scan(_NOTE, _PAGE)], after, start, end)
    for at, newest in enumerate(pages):
        if newest > after:
            page = state.get(_PAGE + _slot(at))
            if page is None:  # a salvaged engine may have lost a file
                return _EVERYTHING
            spans += _named(_decode_page(page), after, start, end)
            if len(spans) > 2 * SPANS_MAX:
                spans = _merge_spans(spans)
                if len(spans) > SPANS_MAX:
                    end = min(end, spans[SPANS_MAX][0])
                    del spans[SPANS_MAX:]
            yield_point()
    return Changed(start, end, _merge_spans(spans))


def _merge_spans(spans: list[Bounds]) -> list[Bounds]:
    spans.sort()  # this merges the already sorted pages
    merged: list[Bounds] = []
    for index, (start, end) in enumerate(spans):
        if not merged or merged[-1][1] < start:
            merged.append((start, end))
        elif merged[-1][1] < end:
            merged[-1] = (merged[-1][0], end)
        if not index % KEYS_MAX:
            yield_point()
    return merged


def _named(notes: Sequence[_Note], after: int, start: bytes, end: bytes) -> list[Bounds]:
    """Return, in order, the spans that overlap [start, end) in the notes that are later than `after`."""
    later = [note for note in notes if note[0] > after]
    keys = {key for _, some, _ in later for key in some if key < end and (key >= start or start.startswith(key))}
    spans = [span for _, _, some in later for span in some if span[0] < end and span[1] > start]
    return sorted([(key, _prefix_upper_bound(key)) for key in keys] + spans)
