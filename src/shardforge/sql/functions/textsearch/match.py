"""Matches tsvectors against tsqueries (`@@`), and ranks the matches (ts_rank and ts_rank_cd).

A *place* is one occurrence of a lexeme, encoded as `position << 2 | weight`. AND, OR and NOT only test whether words
are present. Below a phrase operator, each subquery is instead evaluated to the set of positions at which it matches.

Source: PostgreSQL 15, src/backend/utils/adt/{tsvector_op,tsrank}.c.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from functools import lru_cache
from itertools import groupby
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import in_order
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.floats import single
from shardforge.sql.types.textsearch import POSITION_MAX, BinaryOperator, Not, Query, TsVector, Word, parse_query
from shardforge.sql.types.values import Array
from shardforge.storage.rows.lexemes import entries_of

Places = tuple[int, ...]
Find = Callable[[Word], "Places | None"]
"""Returns a word's occurrences: () if it is present without positions, and None if it is absent."""


def finder(vector: TsVector) -> Find:
    """A function that finds the positions of a query's word in a vector."""

    def find(word: Word) -> Places | None:
        yield_point()
        entries = entries_of(vector, word.lexeme, word.prefix)
        if not entries:
            return None
        found: list[Places] = []
        for _, places in each(entries):
            if not (word.weights and places):
                found.append(places)
            elif wanted := tuple(place for place in places if word.weights >> (place & 3) & 1):
                found.append(wanted)
        if len(found) <= 1:
            return found[0] if found else None
        return tuple(sorted({place for places in each(found) for place in places}))

    return find


def matches(vector: TsVector, query: Query | None) -> bool:
    """Whether the vector matches the query. The empty query matches nothing."""
    return query is not None and holds(query, finder(vector))


def holds(tree: Query, find: Find) -> bool:
    """Whether a query matches, given a function that finds its words."""
    if isinstance(tree, Word):
        return find(tree) is not None
    if isinstance(tree, Not):
        return not holds(tree.arg, find)
    if tree.op == "&":
        return holds(tree.left, find) and holds(tree.right, find)
    if tree.op == "|":
        return holds(tree.left, find) or holds(tree.right, find)
    found = _phrase(tree, find)
    return found is not None and not found.nowhere


class _Found(NamedTuple):
    """The end positions of a subphrase's matches, or their complement if `negated`.

    Each match starts `width` positions before its end.
    """

    ends: frozenset[int]
    negated: bool
    width: int

    @property
    def nowhere(self) -> bool:
        """Whether the part does not match at all."""
        return not self.negated and not self.ends


def _phrase(tree: Query, find: Find) -> _Found | None:
    """Return where a subquery of a phrase matches, or None if that is unknown because a word has no positions."""
    if isinstance(tree, Word):
        places = find(tree)
        return None if places == () else _Found(frozenset(place >> 2 for place in places or ()), False, 0)
    if isinstance(tree, Not):
        inner = _phrase(tree.arg, find)
        return inner and inner._replace(negated=not inner.negated)
    left, right = _phrase(tree.left, find), _phrase(tree.right, find)
    if tree.op != "|" and ((left and left.nowhere) or (right and right.nowhere)):
        return _NO_MATCH
    if left is None or right is None:
        return None
    if tree.op == "<>":
        step = tree.distance + right.width
        return _intersect(_shifted(left, step), right, left.width + step)
    # An operand without matches has no width, so it does not shift the other operand's end positions.
    width = max(0 if left.nowhere else left.width, 0 if right.nowhere else right.width)
    left, right = _shifted(left, width - left.width), _shifted(right, width - right.width)
    if tree.op == "&":
        return _intersect(left, right, width)
    opposite = _intersect(left._replace(negated=not left.negated), right._replace(negated=not right.negated), width)
    return opposite._replace(negated=not opposite.negated)


_NO_MATCH: Final = _Found(frozenset(), False, 0)


def _shifted(found: _Found, step: int) -> _Found:
    return found._replace(ends=frozenset(end + step for end in found.ends)) if step else found


def _intersect(left: _Found, right: _Found, width: int) -> _Found:
    if left.negated and right.negated:
        return _Found(left.ends | right.ends, True, width)
    if left.negated:
        return _Found(right.ends - left.ends, False, width)
    if right.negated:
        return _Found(left.ends - right.ends, False, width)
    return _Found(left.ends & right.ends, False, width)


# ---------------------------------------------------------------- ranking

_DEFAULT_WEIGHTS: Final = (single(0.1), single(0.2), single(0.4), 1.0)
"""The default weights of D, C, B and A."""
_UNKNOWN_POSITION: Final = (POSITION_MAX << 2,)
_INVERSE_SQUARES_SUM: Final = 1.64493406685


def _weights(given: Array | None) -> tuple[float, ...]:
    if given is None:
        return _DEFAULT_WEIGHTS
    if len(given.dims) != 1:
        raise QueryError("array of weight must be one-dimensional", "2202E")
    if len(given.elements) < 4:
        raise QueryError("array of weight is too short", "2202E")
    if None in given.elements:
        raise QueryError("array of weight must not contain nulls", "22004")
    found = tuple(w if w >= 0 else default for w, default in zip(given.elements, _DEFAULT_WEIGHTS, strict=False))
    if max(found) > 1:
        raise QueryError("weight out of range", "22023")
    return found


def _words(tree: Query) -> list[Word]:
    if isinstance(tree, Word):
        yield_point()
        return [tree]
    if isinstance(tree, Not):
        return _words(tree.arg)
    return list(dict.fromkeys(in_order(_words(tree.right) + _words(tree.left), lambda word: word.lexeme)))


@lru_cache(maxsize=64)
def _ranked_words(query: str) -> list[Word]:
    """Return the distinct words of a query, sorted. Cached, because every row needs them."""
    tree = parse_query(query)
    return [] if tree is None else _words(tree)


@lru_cache(maxsize=64)
def _one_for_each_lexeme(query: str) -> list[Word]:
    """Return one query word per lexeme.

    Of words that differ only in weights or prefix flag, `ts_rank` uses the last.
    """
    return [next(alike) for _, alike in groupby(each(_ranked_words(query)), lambda word: word.lexeme)]


@lru_cache(maxsize=256)
def _distance_weight(steps: int) -> float:
    return single(1e-30) if steps > 100 else single(1.0 / (1.005 + 0.05 * math.exp(steps / 1.5 - 2)))


def _rank_any(words: list[Word], vector: TsVector, weights: tuple[float, ...]) -> float:
    """Sum the ranks of all lexemes that the words match.

    Each step rounds to float4, because applications paginate by rank.
    """
    total = 0.0
    for word in each(words):
        for _, places in entries_of(vector, word.lexeme, word.prefix):
            yield_point()
            given = [weights[place & 3] for place in places or _UNKNOWN_POSITION]
            sums = best = given[0]
            if len(given) > 1:
                best = max(given)
                for at, weight in enumerate(given[1:], 2):
                    sums = single(sums + single(weight / (at * at)))
                sums = single(single(best + sums) - single(best / (given.index(best) + 1) ** 2))
            total = single(total + sums / _INVERSE_SQUARES_SUM)
    return single(total / len(words))


def _rank_by_proximity(words: list[Word], vector: TsVector, weights: tuple[float, ...]) -> float:
    """Rank by proximity, pairing each matched lexeme with the last lexeme that each earlier word matched."""
    total = -1.0
    earlier: list[Places] = []
    for word in each(words):
        entries = entries_of(vector, word.lexeme, word.prefix)
        for _, places in each(entries):
            for before in earlier:
                for near in _nearness(places, before, weights):
                    total = near if total < 0 else single(1.0 - (1.0 - total) * (1.0 - near))
        if entries:
            earlier.append(entries[-1][1])
    return single(1e-20) if total < 0 else total


def _nearness(places: Places, others: Places, weights: tuple[float, ...]) -> Iterator[float]:
    for one in places or _UNKNOWN_POSITION:
        yield_point()
        for other in each(others or _UNKNOWN_POSITION):
            steps = abs((one >> 2) - (other >> 2))
            if steps or not (places and others):
                weight = single(weights[one & 3] * weights[other & 3])
                yield single(math.sqrt(single(weight * _distance_weight(steps or POSITION_MAX + 1))))


def _length(vector: TsVector) -> int:
    return sum(len(places) or 1 for _, places in vector)


def _normalized(
    rank: float, vector: TsVector, method: int, rounded: Callable[[float], float], *, base: float, spread: float = 0.0
) -> float:
    if method & 1:
        rank = rounded(rank / (math.log(_length(vector) + 1) / base))
    if method & 2:
        rank = rounded(rank / _length(vector))
    if method & 4 and spread:
        rank /= spread
    if method & 8:
        rank = rounded(rank / len(vector))
    if method & 16:
        rank = rounded(rank / (math.log(len(vector) + 1) / math.log(2.0)))
    return single(rank / rounded(rank + 1) if method & 32 else rank)


def rank(weights: Array | None, vector: TsVector, query: str, method: int = 0) -> float:
    """Rank a vector by the frequency and proximity of the query's words. The weights in the query do not count."""
    tree, given = parse_query(query), _weights(weights)
    if not vector or tree is None:
        return 0.0
    words = _one_for_each_lexeme(query)
    together = isinstance(tree, BinaryOperator) and tree.op != "|" and len(words) > 1
    found = _rank_by_proximity(words, vector, given) if together else _rank_any(words, vector, given)
    return _normalized(found, vector, method, single, base=math.log(2.0))


class _Occurrence(NamedTuple):
    position: int
    weight: int
    words: frozenset[Word]


def _covers(tree: Query, occurrences: list[_Occurrence]) -> Iterator[tuple[int, int]]:
    """Yield the (first, last) occurrence of each cover: a shortest extent that satisfies the query."""

    def satisfies(known: dict[Word, list[int]]) -> bool:
        yield_point()
        return holds(tree, lambda word: tuple(known[word]) if word in known else None)

    start = 0
    while start < len(occurrences):
        known: dict[Word, list[int]] = {}
        last = -1
        for at in range(start, len(occurrences)):
            _add(known, occurrences[at])
            if satisfies(known):
                last = at
                break
        if last < 0:
            return
        known = {}
        first = start
        for at in range(last, start - 1, -1):
            _add(known, occurrences[at])
            if satisfies(known):
                first = at
                break
        yield first, last
        start = first + 1


def _add(known: dict[Word, list[int]], occurrence: _Occurrence) -> None:
    for word in occurrence.words:
        known.setdefault(word, []).append(occurrence.position << 2 | occurrence.weight)


def _occurrences(vector: TsVector, query: str) -> list[_Occurrence]:
    """Return the occurrences of the query's lexemes in order. Two lexemes at one position count twice."""
    words: dict[tuple[int, str], set[Word]] = {}
    for word in each(_ranked_words(query)):
        for lexeme, places in entries_of(vector, word.lexeme, word.prefix):
            yield_point()
            for place in places:
                if not word.weights or word.weights >> (place & 3) & 1:
                    words.setdefault((place, lexeme), set()).add(word)
    return [_Occurrence(key[0] >> 2, key[0] & 3, frozenset(words[key])) for key in in_order(words)]


def rank_by_covers(weights: Array | None, vector: TsVector, query: str, method: int = 0) -> float:
    """Rank a vector by cover density, in which shorter matching extents count more."""
    tree, inverses = parse_query(query), [1.0 / weight if weight else math.inf for weight in _weights(weights)]
    if not vector or tree is None:
        return 0.0
    places = _occurrences(vector, query)
    total = spread = previous_middle = 0.0
    count = 0
    for first, last in _covers(tree, places):
        inverse = sum(inverses[place.weight] for place in places[first : last + 1])
        begin, end = places[first].position, places[last].position
        noise = (end - begin) - (last - first)
        total += (last - first + 1) / inverse / (1 + (noise if noise >= 0 else (last - first) // 2))
        middle = (begin + end) / 2.0
        if count and middle > previous_middle:
            spread += 1.0 / (middle - previous_middle)
        previous_middle, count = middle, count + 1
    return _normalized(total, vector, method, float, base=1.0, spread=count / spread if spread else 0.0)


for _source, _rank in {"ts_rank": rank, "ts_rankcd": rank_by_covers}.items():
    implements(f"{_source}_wttf", f"{_source}_wtt")(_rank)
    implements(f"{_source}_ttf", f"{_source}_tt")(
        lambda vector, query, method=0, own=_rank: own(None, vector, query, method)
    )
