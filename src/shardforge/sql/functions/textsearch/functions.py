"""Functions that build, modify and match tsvectors and tsqueries.

A tsvector is a sorted sequence of (lexeme, places). A *place* is one occurrence of the lexeme, encoded as `position <<
2 | weight`. A tsquery is represented by its text, which `parse_query` turns into a tree.

Source: PostgreSQL 15, src/backend/tsearch/to_tsany.c, utils/adt/{tsvector_op,tsquery_op,tsquery_cleanup}.c.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from decimal import Decimal
from functools import lru_cache, reduce
from itertools import islice
from typing import Any, Final, NamedTuple

from shardforge.errors import QueryError, abridged
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.functions.comparison import by_sort_key, ordered
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.functions.textsearch.dictionaries import Found
from shardforge.sql.functions.textsearch.joined import weighted
from shardforge.sql.functions.textsearch.match import matches
from shardforge.sql.functions.textsearch.words import Configuration, configuration, current, under_c, words
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.windows import decoded
from shardforge.sql.types.textsearch import (
    POSITION_MAX,
    TOKENS_MAX,
    WEIGHTS,
    BinaryOperator,
    Not,
    Query,
    TsVector,
    Word,
    check_query_size,
    format_query,
    parse_query,
    read_query,
    vector_of,
    vector_of_positions,
)
from shardforge.sql.types.tokens import TokenPattern, group_of, with_wide_blanks
from shardforge.sql.types.values import Array

_STOP: Final = Word("")
"""A placeholder for a stop word."""
QUERIES_MAX: Final = 256
REMEMBERED_MAX: Final = 1_000
"""The maximum length of a text whose query is cached."""


def with_configuration(name: str, make: Callable[..., Any], *variants: str, by_oid: bool = True) -> None:
    """Register `make` twice: with a configuration as the first SQL argument, and with the session's default.

    The first form is omitted unless `by_oid` is set. `variants` are further name suffixes. Every name also gets an
    "_ascii" variant for LC_CTYPE C.
    """

    def make_under_c(config: Configuration, *args: Any) -> Any:
        return make(under_c(config), *args)

    for ctype, implementation in (("", make), ("_ascii", make_under_c)):
        _implement(name, implementation, [variant + ctype for variant in ("", *variants)], by_oid=by_oid)


def _implement(name: str, make: Callable[..., Any], suffixes: list[str], *, by_oid: bool) -> None:
    def by_argument(context: EvalContext, oid: int, *args: Any) -> Any:
        return make(configuration(context, oid), *args)

    def by_default(context: EvalContext, *args: Any) -> Any:
        return make(configuration(context, current(context)), *args)

    if by_oid:
        implements(*(f"{name}_byid{suffix}" for suffix in suffixes), context=True)(by_argument)
    implements(*(f"{name}{suffix}" for suffix in suffixes), context=True)(by_default)


# ---------------------------------------------------------------- vectors


def to_tsvector(config: Configuration, text: str) -> TsVector:
    """The lexemes of a text."""
    return vector_of_positions(_lexemes(config, text))


def _lexemes(config: Configuration, text: str) -> Iterator[tuple[str, int]]:
    for found, at in words(config, text):
        if found.readings:
            yield from ((lexeme, at) for lexeme in found.lexemes())
        elif found.lexeme:  # fast path for the common case
            yield found.lexeme, at


_KINDS: Final = ("string", "numeric", "boolean", "key")
_STRINGS: Final = Jsonb("string")


class Number(str):
    """A number in a json document, in its original spelling."""


def _texts(tree: Any, kinds: frozenset[str]) -> Iterator[str]:
    """The parts of a document that are of these kinds, in order."""
    yield_point()
    if isinstance(tree, Decimal | Number):
        if "numeric" in kinds:
            yield f"{tree:f}" if isinstance(tree, Decimal) else str(tree)
    elif isinstance(tree, str):
        if "string" in kinds:
            yield tree
    elif isinstance(tree, bool):
        if "boolean" in kinds:
            yield "true" if tree else "false"
    elif isinstance(tree, dict | Pairs):
        for name, item in tree.items() if isinstance(tree, dict) else tree.members:
            if "key" in kinds:
                yield name
            yield from _texts(item, kinds)
    elif isinstance(tree, list | tuple):
        for item in tree:
            yield from _texts(item, kinds)


class Pairs(NamedTuple):
    """A json object whose keys are in document order and may be duplicated."""

    members: list[tuple[str, Any]]


def _wanted(flags: Jsonb) -> frozenset[str]:
    """Parse the JSON value kinds that a filter selects. Raises: 22023."""
    if isinstance(flags.value, dict):
        raise QueryError("wrong flag type, only arrays and scalars are allowed", "22023")
    found: set[str] = set()
    hint = 'Possible values are: "string", "numeric", "boolean", "key", and "all".'
    for flag in flags.value if isinstance(flags.value, list | tuple) else [flags.value]:
        if not isinstance(flag, str):
            raise QueryError("flag array element is not a string", "22023", hint=hint)
        if abridged(flag).lower() not in (*_KINDS, "all"):
            raise QueryError(f'wrong flag in flag array: "{abridged(flag)}"', "22023", hint=hint)
        found.update(_KINDS if flag.lower() == "all" else (flag.lower(),))
    return frozenset(found)


def _vector_of_tree(config: Configuration, tree: Any, kinds: frozenset[str]) -> TsVector:
    """Build the tsvector of a document's values. A gap after each value prevents phrases from spanning two."""

    def entries() -> Iterator[tuple[str, tuple[int]]]:
        offset = 0
        for text in _texts(tree, kinds):
            position, any_found = 0, False
            for word, position in words(config, text):
                for lexeme in word.lexemes():
                    any_found = True
                    yield lexeme, (min(offset + position, POSITION_MAX) << 2,)
            offset += position + any_found

    return vector_of(entries())


def jsonb_to_tsvector(config: Configuration, document: Jsonb, flags: Jsonb = _STRINGS) -> TsVector:
    """Build the tsvector of the document values that the flags select."""
    return _vector_of_tree(config, document.value, _wanted(flags))


def read_json(document: str) -> Any:
    """Parse a json document, preserving the spelling of numbers and the order and duplicates of keys."""
    return decoded(json.JSONDecoder(parse_float=Number, parse_int=Number, object_pairs_hook=Pairs), document)


def json_to_tsvector(config: Configuration, document: str, flags: Jsonb = _STRINGS) -> TsVector:
    """The tsvector of a json document, whose parts are taken in their written order."""
    return _vector_of_tree(config, read_json(document), _wanted(flags))


with_configuration("to_tsvector", to_tsvector)
with_configuration("jsonb_to_tsvector", jsonb_to_tsvector)
with_configuration("json_to_tsvector", json_to_tsvector)
with_configuration("jsonb_string_to_tsvector", jsonb_to_tsvector)
with_configuration("json_string_to_tsvector", json_to_tsvector)
implements("get_current_ts_config", context=True)(current)


def _weight(letter: str) -> int:
    found = WEIGHTS.find(letter.upper()) if letter else -1
    if found < 0:
        raise QueryError(f"unrecognized weight: {ord(letter[:1] or chr(0))}", "XX000")
    return found


@implements("tsvector_setweight")
def setweight(vector: TsVector, letter: str) -> TsVector:
    """Give all positions one weight."""
    return weighted(vector, _weight(letter))


@implements("tsvector_setweight_by_filter")
def setweight_of(vector: TsVector, letter: str, wanted: Array) -> TsVector:
    """Set the weight of all positions of the given lexemes."""
    chosen = wanted.members(None)
    return frozen(new if new[0] in chosen else old for old, new in zip(vector, setweight(vector, letter), strict=True))


@implements("tsvector_filter")
def ts_filter(vector: TsVector, letters: Array) -> TsVector:
    """Keep only the positions that have one of the given weights."""
    if None in letters.elements:
        raise QueryError("weight array may not contain nulls", "22004")
    weights = {_weight(letter) for letter in letters.elements}
    kept = ((lexeme, tuple(place for place in places if place & 3 in weights)) for lexeme, places in each(vector))
    return frozen((lexeme, places) for lexeme, places in kept if places)


implements("tsvector_strip")(lambda vector: frozen((lexeme, ()) for lexeme, _ in vector))
implements("tsvector_delete_str")(lambda vector, gone: frozen(entry for entry in vector if entry[0] != gone))
implements("tsvector_delete_arr")(lambda vector, gone: frozen(e for e in vector if e[0] not in gone.members(None)))
implements("tsvector_to_array")(lambda vector: Array(lexeme for lexeme, _ in vector))


@implements("array_to_tsvector")
def array_to_tsvector(array: Array) -> TsVector:
    """Build a tsvector without positions from an array of lexemes."""
    if None in array.elements:
        raise QueryError("lexeme array may not contain nulls", "22004")
    if "" in array.elements:
        raise QueryError("lexeme array may not contain empty strings", "2200F")
    return vector_of((lexeme, ()) for lexeme in array.elements)


@implements("tsvector_unnest")
def unnest(vector: TsVector) -> Iterator[tuple[str, Array | None, Array | None]]:
    """(lexeme, positions, weights)."""
    for lexeme, places in vector:
        positions = Array(place >> 2 for place in places) if places else None
        yield lexeme, positions, Array(WEIGHTS[place & 3] for place in places) if places else None


for _name, _compare in ordered():
    implements(f"tsquery_{_name}", typed=True)(by_sort_key(_compare))
    if _name in ("eq", "ne"):  # equality needs no keys
        implements(f"tsvector_{_name}")(_compare)
    else:
        implements(f"tsvector_{_name}", typed=True)(by_sort_key(_compare))

# ---------------------------------------------------------------- queries


def _without_stop_words(tree: Query) -> tuple[Query | None, int, int]:
    """Remove stop words from a query tree, and return (tree, left gap, right gap).

    The gaps are the phrase distances that removed words occupied at each end. The caller adds them to the distance of
    an enclosing phrase operator.
    """
    if isinstance(tree, Word):
        yield_point()
        return (None if tree is _STOP else tree), 0, 0
    if isinstance(tree, Not):
        inner, left, right = _without_stop_words(tree.arg)
        return (None if inner is None else Not(inner)), left, right
    one, one_left, one_right = _without_stop_words(tree.left)
    other, other_left, other_right = _without_stop_words(tree.right)
    phrase, distance = tree.op == "<>", tree.distance
    if one is None and other is None:
        both = one_left + distance + other_left if phrase else max(one_left, other_left)
        return None, both, both
    if one is None:
        return other, one_left + distance + other_left if phrase else other_left, other_right
    if other is None:
        return one, one_left, one_right + distance + other_right if phrase else one_right
    if phrase:
        return tree._replace(left=one, right=other, distance=distance + one_right + other_left), one_left, other_right
    return tree._replace(left=one, right=other), 0, 0


def _joined(parts: list[tuple[Query, int]], op: str) -> Query:
    """Join (query, position) pairs with an operator. A phrase operator's distance is the difference in position."""
    if not parts:
        return _STOP
    tree, last = parts[0]
    for part, at in parts[1:]:
        yield_point()
        tree = BinaryOperator(op, tree, part, at - last if op == "<>" else 0)
        last = at
    return tree


def _any_reading(found: Found, weights: int, prefix: bool) -> Query:
    """Build the query for one word: an OR of its readings (ways to split it), each an AND of its lexemes."""
    alternatives = (
        _joined([(Word(lexeme, weights, prefix), 0) for lexeme in reading], "&")
        for reading in found.readings or ((found.lexeme,),)
    )
    return _joined([(one, 0) for one in alternatives], "|")


def _words(config: Configuration, text: str, weights: int = 0, prefix: bool = False) -> list[tuple[Query, int]]:
    found = ((_any_reading(w, weights, prefix or w.prefix), at) for w, at in words(config, text) if w.lexeme)
    operands: list[tuple[Query, int]] = list(islice(found, TOKENS_MAX // 2 + 1))
    check_query_size(2 * len(operands) - 1)
    return operands


def _format_result(tree: Query | None) -> str:
    return "" if tree is None else format_query(_without_stop_words(tree)[0])


def to_tsquery(config: Configuration, text: str) -> str:
    """Parse a query and normalize its words to lexemes. One word may become several. Raises: 42601."""
    return _format_result(
        read_query(text, lambda word, weights, prefix: _joined(_words(config, word, weights, prefix), "<>"))
    )


def plainto_tsquery(config: Configuration, text: str) -> str:
    """The query that requires all words of a text."""
    return _format_result(_joined(_words(config, text), "&"))


def phraseto_tsquery(config: Configuration, text: str) -> str:
    """Build the query that matches the words of a text as a phrase."""
    return _format_result(_joined(_words(config, text), "<>"))


_WEB_OR: Final = TokenPattern(with_wide_blanks(r"[\s!&|()<]*+[oO][rR](?=[^\w-]\s*+\S)"))
_WEB_OPERAND: Final = TokenPattern(with_wide_blanks(r'([\s!&|()<-]*+)(?:"([^"]*+)"?|([^\s"][^\s"!&|()<:]*+))'))
"""Characters that are operators in a tsquery end a word and are treated as blanks."""
_NEGATIONS_MAX: Final = 32


def websearch_to_tsquery(config: Configuration, text: str) -> str:
    """Parse a query in web search syntax: "a phrase", or, -not. It never raises a syntax error."""
    groups: list[list[Query]] = [[]]
    at = count = 0
    while part := _WEB_OPERAND.match(text, at):
        yield_point()
        before, phrase, word = (group_of(part, number) for number in (1, 2, 3))
        minuses = before.count("-")
        negations = minuses if minuses <= _NEGATIONS_MAX else minuses % 2
        at, count = part.end(), count + 2 + negations
        check_query_size(count - 1)
        tree = _joined(_words(config, phrase or word), "<>")
        for _ in range(negations):
            tree = Not(tree)
        groups[-1].append(tree)
        if alternative := _WEB_OR.match(text, at):
            at = alternative.end()
            groups.append([])
    every = [reduce(lambda left, right: BinaryOperator("&", left, right), parts) for parts in groups if parts]
    return _format_result(reduce(lambda left, right: BinaryOperator("|", left, right), every) if every else None)


def _with_cache(make: Callable[[Configuration, str], str]) -> Callable[[Configuration, str], str]:
    """Wrap a query constructor in a cache. The same text recurs when it is a join column or a routine's variable."""
    cached = lru_cache(QUERIES_MAX)(make)

    def make_query(config: Configuration, text: str) -> str:
        return (cached if len(text) <= REMEMBERED_MAX else make)(config, text)

    return make_query


for _source, _make in {
    "to_tsquery": to_tsquery,
    "plainto_tsquery": plainto_tsquery,
    "phraseto_tsquery": phraseto_tsquery,
    "websearch_to_tsquery": websearch_to_tsquery,
}.items():
    with_configuration(_source, _with_cache(_make))


def _combiner(op: str) -> Callable[..., str]:
    def combine(left: str, right: str, distance: int = 1) -> str:
        one, other = parse_query(left), parse_query(right)
        if one is None or other is None:
            return right if one is None else left
        if not 0 <= distance <= POSITION_MAX:
            raise QueryError(
                f"distance in phrase operator must be an integer value between zero and {POSITION_MAX} inclusive",
                "22023",
            )
        return format_query(BinaryOperator(op, one, other, distance if op == "<>" else 0))

    return combine


implements("tsquery_and")(_combiner("&"))
implements("tsquery_or")(_combiner("|"))
implements("tsquery_phrase", "tsquery_phrase_distance")(_combiner("<>"))


@implements("tsquery_not")
def tsquery_not(query: str) -> str:
    """Negate a query."""
    tree = parse_query(query)
    return "" if tree is None else format_query(Not(tree))


def _nodes(tree: Query | None) -> Iterator[Query]:
    if tree is not None:
        yield tree
        for part in () if isinstance(tree, Word) else (tree.arg,) if isinstance(tree, Not) else (tree.left, tree.right):
            yield from _nodes(part)


implements("tsquery_numnode")(lambda query: sum(1 for _ in _nodes(parse_query(query))))


def _indexable(tree: Query | None) -> Query | None:
    """The part of a query that an index can look for, which excludes negations."""
    if tree is None or isinstance(tree, Not):
        return None
    if isinstance(tree, Word):
        return tree
    left, right = _indexable(tree.left), _indexable(tree.right)
    if left is None or right is None:
        return None if tree.op == "|" else left or right
    return tree._replace(left=left, right=right)


@implements("tsquerytree")
def querytree(query: str) -> str:
    """Return the indexable part of a query, or T if there is none."""
    tree = parse_query(query)
    return "" if tree is None else format_query(_indexable(tree)) or "T"


def operands_of(query: str) -> Iterator[Word]:
    """Yield the words of a query, including duplicates."""
    return (node for node in _nodes(parse_query(query)) if isinstance(node, Word))


def words_of(query: str) -> Iterable[Word]:
    """Return the distinct words of a query, sorted."""
    return sorted(set(operands_of(query)))


implements("tsq_mcontains")(
    lambda query, other: {w.lexeme for w in words_of(other)} <= {w.lexeme for w in words_of(query)}
)
implements("tsq_mcontained")(
    lambda query, other: {w.lexeme for w in words_of(query)} <= {w.lexeme for w in words_of(other)}
)

# ---------------------------------------------------------------- matching

implements("ts_match_vq")(lambda vector, query: matches(vector, parse_query(query)))
implements("ts_match_qv")(lambda query, vector: matches(vector, parse_query(query)))


def match_text(config: Configuration, text: str, query: str) -> bool:
    """Whether a text matches a query."""
    return matches(to_tsvector(config, text), parse_query(query))


def match_words(config: Configuration, text: str, words: str) -> bool:
    """Whether a text contains all words of another text."""
    return match_text(config, text, plainto_tsquery(config, words))


with_configuration("ts_match_tq", match_text, by_oid=False)
with_configuration("ts_match_tt", match_words, by_oid=False)
