"""Tracks where a shard may contain garbage, so that garbage collection need not scan the whole shard. PURE.

Garbage is replaced versions and tombstones. Applying a write does not check whether it replaces a version, because that
would need a read. So every write marks its key's prefix as *dirty*.

There are two generations of dirty prefixes, and writes add to the `recent` one. The leader tracks the actual garbage.
Once the `older` generation has no garbage left, the leader's `Age` command drops it, and the recent generation becomes
the older one.

A generation has a bounded number of prefixes. Beyond that bound they are shortened, so that each covers more keys.

Invariant: every replaced version and every tombstone is under a prefix of one of the two generations.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from shardforge import limits
from shardforge.encoding.keys import prefix_end
from shardforge.ids import Bounds
from shardforge.storage import mvcc
from shardforge.storage.batches import Versions
from shardforge.storage.engine import Reader, Write

PREFIXES_MAX: Final = limits.declare(__name__, "PREFIXES_MAX", 1024, small=4)
PREFIX_BYTES: Final = 64
"""The maximum length of a prefix, so that long keys take no more space than short ones."""
EVERYTHING: Final = (b"",)
"""The prefixes that mark a whole shard as dirty."""

_LATEST_MAX: Final = 32
_UNCUT: Final = bytes([PREFIX_BYTES]) * 256
_NONE: Final[frozenset[bytes]] = frozenset()


class DirtyPrefixes:
    """One shard's dirty prefixes. Instances are immutable, so a batch that is never written has no effect."""

    def __init__(
        self,
        number: int,
        older: frozenset[bytes],
        settled: frozenset[bytes],
        lengths: bytes,
        is_wide: bool,
        latest: frozenset[bytes] = _NONE,
    ) -> None:
        self.number = number
        """The number of the recent generation. If 0, nothing is tracked yet and the whole shard counts as dirty."""
        self.older = older
        self._settled = settled
        self._latest = latest
        """The newest few of the recent prefixes.

        They are kept separately, so that adding one does not copy the rest.
        """
        self.lengths = lengths
        """The length to which new prefixes are cut, indexed by the key's first byte, which determines its layout."""
        self.is_wide = is_wide
        """Whether the recent prefixes may cover many more keys than there are prefixes."""

    @property
    def recent(self) -> frozenset[bytes]:
        """The prefixes of the recent generation."""
        return self._settled | self._latest

    def prefixes(self) -> list[bytes]:
        """The prefixes of both generations, in order."""
        return sorted(self.older | self.recent)

    def spans(self, start: bytes, end: bytes) -> list[Bounds]:
        """Return the dirty parts of [start, end) in order, with adjacent parts merged."""
        found: list[Bounds] = []
        for prefix in self.prefixes():
            low, high = max(prefix, start), min(prefix_end(prefix), end) if prefix.strip(b"\xff") else end
            if low >= high:
                continue
            if found and low <= found[-1][1]:
                found[-1] = found[-1][0], max(high, found[-1][1])
            else:
                found.append((low, high))
        return found

    def after_writes(
        self, writes: Sequence[tuple[bytes, bytes | None]], batch: list[Write | Versions]
    ) -> DirtyPrefixes:
        """Return the dirty prefixes after these writes, and add the writes that persist the change to `batch`."""
        if self.number:
            lengths, settled, latest = self.lengths, self._settled, self._latest
            for key, _ in writes:
                prefix = key[: lengths[key[0]]]
                if prefix not in settled and prefix not in latest:
                    return self._with([write[0] for write in writes], False, batch)
        return self

    def widened(self, prefixes: Sequence[bytes], batch: list[Write | Versions]) -> DirtyPrefixes:
        """Return the dirty prefixes with `prefixes` added, and add the change to `batch`."""
        return self._with(prefixes, True, batch) if self.number and prefixes else self

    def _with(self, prefixes: Sequence[bytes], are_wide: bool, batch: list[Write | Versions]) -> DirtyPrefixes:
        lengths = self.lengths
        new = _cut(prefixes, lengths) - self._settled - self._latest
        settled, latest = self._settled, self._latest | new
        if len(settled) + len(latest) > PREFIXES_MAX:
            before = self.recent
            settled, lengths = _halved(settled | latest, lengths)
            new, latest, are_wide = settled - before, _NONE, True
            batch += _stored(self.number, before - settled, None)
        elif len(latest) > _LATEST_MAX:
            settled, latest = settled | latest, _NONE
        if are_wide:
            batch.append(_header(self.number, lengths, True))
        batch += _stored(self.number, new, b"")
        return DirtyPrefixes(self.number, self.older, settled, lengths, self.is_wide or are_wide, latest)

    def aged(self, clean: bool, batch: list[Write | Versions]) -> DirtyPrefixes:
        """Start a new generation, dropping the older one, or both if `clean`. Add the change to `batch`."""
        if self.number:
            batch += _stored(self.number - 1, self.older, None)
            batch += _stored(self.number, self.recent if clean else _NONE, None)
        else:  # an untracked shard has no stored prefixes to delete
            batch += _stored(self.number, _NONE if clean else self.recent, b"")
        batch.append(_header(self.number + 1, _UNCUT, False))
        return DirtyPrefixes(self.number + 1, _NONE if clean else self.recent, _NONE, _UNCUT, False)


UNKNOWN: Final = DirtyPrefixes(0, _NONE, frozenset(EVERYTHING), _UNCUT, True)
"""The state of a shard that was written by an earlier release: everything is dirty."""


def dirt_of(reader: Reader) -> DirtyPrefixes:
    """Load the dirty prefixes from an engine."""
    header = reader.get(mvcc.DIRT[0])
    if header is None:
        return UNKNOWN
    number = int.from_bytes(header[:8])
    return DirtyPrefixes(
        number, _generation(reader, number - 1), _generation(reader, number), header[9:], bool(header[8])
    )


def common_prefix(first: bytes, last: bytes) -> bytes:
    """Return the longest common prefix of all keys from `first` to `last`."""
    length = 0
    while length < min(len(first), len(last), PREFIX_BYTES) and first[length] == last[length]:
        length += 1
    return first[:length]


def _place(number: int) -> bytes:
    return mvcc.DIRT[0] + number.to_bytes(8)


def _generation(reader: Reader, number: int) -> frozenset[bytes]:
    key_prefix = _place(number)
    return frozenset([key[len(key_prefix) :] for key, _ in reader.scan(key_prefix, _place(number + 1))])


def _header(number: int, lengths: bytes, is_wide: bool) -> Write:
    return mvcc.DIRT[0], number.to_bytes(8) + bytes([is_wide]) + lengths


def _stored(number: int, prefixes: Collection[bytes], value: bytes | None) -> list[Write]:
    """Return writes for the prefixes. Each has its own engine key, so that adding one costs only a few bytes."""
    key_prefix = _place(number)
    return [(key_prefix + prefix, value) for prefix in sorted(prefixes)]


def _cut(prefixes: Iterable[bytes], lengths: bytes) -> frozenset[bytes]:
    return frozenset([prefix[: lengths[prefix[0]]] if prefix else prefix for prefix in prefixes])


def _halved(prefixes: frozenset[bytes], lengths: bytes) -> tuple[frozenset[bytes], bytes]:
    """Shorten prefixes byte by byte until at most half of `PREFIXES_MAX` remain.

    Each step shortens the prefixes that start with the most frequent first byte.
    """
    shorter = bytearray(lengths)
    while len(prefixes) > PREFIXES_MAX // 2:
        counts = Counter([prefix[0] for prefix in prefixes if prefix])
        kind = max([(count, first) for first, count in counts.items()])[1]
        shorter[kind] = max([len(prefix) for prefix in prefixes if prefix and prefix[0] == kind]) - 1
        prefixes = _cut(prefixes, bytes(shorter))
    return prefixes, bytes(shorter)
