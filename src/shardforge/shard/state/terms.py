"""Records a replica's recently applied Raft terms, to prove that no commit was lost since an earlier state. PURE.

A caller takes a *mark* of the current state (`mark_of`), and later asks whether the shard's history still includes that
state (`has_passed`). A timestamp alone cannot serve as a mark: a shard loses commits when its disks are rolled back,
when it is salvaged or recovered, or when the power fails without `fsync`, and it then continues with later timestamps.
A term and an index identify a state within one history, but two histories may reuse them. So each term also has a
*stamp*, the timestamp of the first row version written in that term.

Replicas that apply the same entries record the same terms, so any of them can verify a mark. A replica that has no
record of the mark's term rejects the mark.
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
    """Identifies an applied entry, with what was known about its term at that point."""

    shard: int
    term: int
    first: int
    stamp: int
    index: int


class _Term(NamedTuple):
    shard: int
    """The shard that applied the term. A split's child also keeps the terms of its parent."""
    number: int
    first: int
    """The index of the term's first entry. If 0, entries of earlier terms are not recorded."""
    inherited: int = 0
    """The last stamp before this term, which is used until the term has its own."""
    stamp: int = 0
    last: int = 0
    """The index of the term's last entry. It is 0 for the current term, or if an earlier release ended the term."""


_decode: Final = msgspec.msgpack.Decoder(list[_Term]).decode


def _terms(reader: Reader, applied: Applied) -> list[_Term]:
    """Return the recorded terms, as if the current one ended now."""
    try:
        data = reader.get(_KEY)
    except DamageError:  # corruption here must not block writes
        return []
    terms = [] if data is None else _decode(data)
    if terms and terms[-1].number == applied.term:
        terms[-1] = terms[-1]._replace(last=applied.index)
    return terms


def _put(terms: list[_Term]) -> Write:
    return _KEY, msgspec.msgpack.encode(terms[-TERMS_MAX:])


def _with_new_term(terms: list[_Term], shard: int, number: int, first: int, stamp: int) -> Write:
    inherited = (terms[-1].stamp or terms[-1].inherited) if terms else 0
    return _put([*terms, _Term(shard, number, first, inherited, stamp)])


def note(reader: Reader, shard: int, before: Applied, term: int, stamp: int) -> list[Write]:
    """Return the writes that record the term of a batch. `stamp` is the timestamp of its first version, or 0."""
    terms = _terms(reader, before)
    if terms and terms[-1].number == term:
        return [_put([*terms[:-1], terms[-1]._replace(stamp=stamp, last=0)])] if stamp and not terms[-1].stamp else []
    if terms and not terms[-1].first and term < terms[-1].number:
        return []
    return [_with_new_term(terms, shard, term, before.index + 1, stamp)]


def inherit(reader: Reader, parent: Applied, shard: int, child: Applied) -> Write:
    """Return the write that makes a split's child inherit its parent's terms."""
    return _with_new_term(_terms(reader, parent), shard, child.term, child.index, 0)


def give_up(term: int) -> Write:
    """Return the write that invalidates all marks from before `term`, including those of entries to be replayed."""
    return _put([_Term(0, term, 0)])


def mark_of(reader: Reader, applied: Applied) -> Mark | None:
    """Return the mark of the current state, or None if its term is not recorded."""
    terms = _terms(reader, applied)
    if not terms or terms[-1].number != applied.term:
        return None
    term = terms[-1]
    return Mark(term.shard, term.number, term.first, term.stamp or term.inherited, applied.index)


def term_at(reader: Reader, applied: Applied, shard: int, index: int) -> int:
    """Return the term of an applied entry, or 0 if it is not recorded."""
    noted = (one for one in _terms(reader, applied) if one.shard == shard and 0 < one.first <= index <= one.last)
    return next((one.number for one in noted), 0)


def has_passed(reader: Reader, applied: Applied, mark: Mark) -> bool:
    """Whether the current state descends from the state that `mark` identifies."""
    return any(
        (term.shard, term.number, term.first) == (mark.shard, mark.term, mark.first)
        and mark.stamp in (term.inherited, term.stamp or term.inherited)
        and mark.index <= term.last
        for term in _terms(reader, applied)
    )
