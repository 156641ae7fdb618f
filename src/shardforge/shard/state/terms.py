"""The last terms that a replica has applied. By them it proves that it has passed through a *mark*. PURE.

A timestamp does not name a state. A shard loses commits when its disks are put back, when it is salvaged or recovered,
or when the power fails without `fsync`, and then goes on to later timestamps. A term and an index name a state within
one history, but two histories may use the same ones. So each term has a *stamp*, the timestamp of its first version.

Replicas that apply the same entries note the same terms, so any of them can check a mark. One that knows less refuses.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from shardforge.shard.state.command import Applied
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Reader, Write

TERMS_MAX: Final = 64
_KEY: Final = mvcc.NOTES[0] + b"\x02"


class Mark(msgspec.Struct, frozen=True, array_like=True):
    """An applied entry, with what was known of its term by then."""

    shard: int
    term: int
    first: int
    stamp: int
    index: int


class _Term(NamedTuple):
    shard: int
    """A split's child also has the terms of its parent."""
    number: int
    first: int
    """The index of its first entry. With 0, the entries of earlier terms are not noted."""
    inherited: int = 0
    """The last stamp before it, which serves until it has its own."""
    stamp: int = 0
    last: int = 0
    """The index of its last entry; 0 while it lasts, or if an earlier release has ended it."""


_decode: Final = msgspec.msgpack.Decoder(list[_Term]).decode


def _terms(reader: Reader, applied: Applied) -> list[_Term]:
    """The noted terms, as if the present one ended now."""
    try:
        data = reader.get(_KEY)
    except DamageError:  # writes go on beside damage
        return []
    terms = [] if data is None else _decode(data)
    if terms and terms[-1].number == applied.term:
        terms[-1] = terms[-1]._replace(last=applied.index)
    return terms


def _put(terms: list[_Term]) -> Write:
    return _KEY, msgspec.msgpack.encode(terms[-TERMS_MAX:])


def _begun(terms: list[_Term], shard: int, number: int, first: int, stamp: int) -> Write:
    inherited = (terms[-1].stamp or terms[-1].inherited) if terms else 0
    return _put([*terms, _Term(shard, number, first, inherited, stamp)])


def note(reader: Reader, shard: int, before: Applied, term: int, stamp: int) -> list[Write]:
    """The writes for a batch of one term's entries. `stamp` is the timestamp of its first version, or 0."""
    terms = _terms(reader, before)
    if terms and terms[-1].number == term:
        return [_put([*terms[:-1], terms[-1]._replace(stamp=stamp, last=0)])] if stamp and not terms[-1].stamp else []
    if terms and not terms[-1].first and term < terms[-1].number:
        return []
    return [_begun(terms, shard, term, before.index + 1, stamp)]


def inherit(reader: Reader, parent: Applied, shard: int, child: Applied) -> Write:
    """The write by which a split's child goes on from its parent's terms."""
    return _begun(_terms(reader, parent), shard, child.term, child.index, 0)


def give_up(term: int) -> Write:
    """The write that voids all marks from before a term, also of the entries that the log will apply again."""
    return _put([_Term(0, term, 0)])


def mark_of(reader: Reader, applied: Applied) -> Mark | None:
    """The mark of the present state; None if its term is not noted."""
    terms = _terms(reader, applied)
    if not terms or terms[-1].number != applied.term:
        return None
    term = terms[-1]
    return Mark(term.shard, term.number, term.first, term.stamp or term.inherited, applied.index)


def term_at(reader: Reader, applied: Applied, shard: int, index: int) -> int:
    """The term of an entry that a state has applied, or 0 if it is not noted."""
    noted = (one for one in _terms(reader, applied) if one.shard == shard and 0 < one.first <= index <= one.last)
    return next((one.number for one in noted), 0)


def has_passed(reader: Reader, applied: Applied, mark: Mark) -> bool:
    """Whether the present state has come from that of a mark."""
    return any(
        (term.shard, term.number, term.first) == (mark.shard, mark.term, mark.first)
        and mark.stamp in (term.inherited, term.stamp or term.inherited)
        and mark.index <= term.last
        for term in _terms(reader, applied)
    )
