"""Operator classes for inverted indexes (GIN, and GiST over the same types).

An inverted index maps *terms* to rows. A term is a byte string extracted from a value, such as an array element, a JSON
key or a trigram. `term_class` returns the operator class of an index column, which does two things:

1. When a row is written, `terms` extracts the terms of the indexed value.
2. When the index is searched with an operator, `asks` converts the other operand into a *term query* (`TermQuery`),
   which lists terms of which a matching row must have all or some. The term query `None` matches every row.

A term query may produce false positives, but never false negatives. Rows found through the index are therefore
rechecked against the original condition, unless the class reports that the term query is exact.

Source: PostgreSQL 15, src/backend/access/gin/ginarrayproc.c, utils/adt/jsonb_gin.c, contrib/pg_trgm/trgm_gin.c.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, lru_cache
from hashlib import blake2b
from itertools import product, takewhile
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from shardforge.encoding.keys import key_encoder
from shardforge.encoding.letters import lower
from shardforge.encoding.storedtypes import element_of, kind_of
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.indexes import TRIGRAM_CLASSES
from shardforge.sql.catalog.operator_classes import FORMER_TRIGRAMS, SORTED
from shardforge.sql.functions.contrib import pg_trgm
from shardforge.sql.types import oids
from shardforge.sql.types.contrib.query_int import query_tree
from shardforge.sql.types.contrib.vector_classes import DISTANCES
from shardforge.sql.types.textsearch import BinaryOperator, Word, parse_query

if TYPE_CHECKING:
    from shardforge.sql.types.json.jsonpath import PathNode

TERM_BYTES_MAX: Final = 128
"""A term longer than this is stored as a prefix followed by a digest of the whole term."""
_SHORT_KINDS: Final = frozenset(
    "bool date enum float4 float8 int2 int4 int8 interval oid time timestamp timetz uuid".split()
)
_SHORT_TYPES: Final = (oids.CHAR, oids.CIDR, oids.INET, oids.MACADDR, oids.MACADDR8, oids.NAME)
"""Keys of these kinds and types never exceed `TERM_BYTES_MAX`, so their terms sort in value order."""
_DIGEST_BYTES: Final = 16


class Term(NamedTuple):
    """Matches a term in one index column. If `prefix` is set, matches any term that starts with `text`."""

    text: bytes
    prefix: bool = False
    column: int = 0


class Between(NamedTuple):
    """Matches any term of one column in [`start`, `end`). Used only by classes with one term per value."""

    start: bytes = b""
    end: bytes = b"\xff"
    column: int = 0


class Some(NamedTuple):
    """Matches if at least `least` of its parts match."""

    least: int
    parts: tuple[Any, ...]


TermQuery = Term | Between | Some | None
type TermQueryBuilder = Callable[[Any, Any], TermQuery]
"""Builds the term query for an operator from the EvalContext and the non-indexed operand."""


def every(parts: Iterable[TermQuery]) -> TermQuery:
    """Combine term queries with AND."""
    known = tuple(dict.fromkeys(part for part in parts if part is not None))
    bounds = [part for part in known if isinstance(part, Between)]
    if len(bounds) == len(known) and len({part.column for part in bounds}) == 1:
        return Between(max(part.start for part in bounds), min(part.end for part in bounds), bounds[0].column)
    return None if not known else known[0] if len(known) == 1 else Some(len(known), known)


def either(parts: Iterable[TermQuery]) -> TermQuery:
    """Combine term queries with OR."""
    known = tuple(dict.fromkeys(parts))
    return None if None in known else known[0] if len(known) == 1 else Some(1, known)


@dataclass(frozen=True, slots=True)
class TermClass:
    """A GIN operator class. `asks` maps (operator function, position of the indexed operand) to a query builder."""

    terms: Callable[[Any], Iterable[bytes]]
    asks: Mapping[tuple[str, int], TermQueryBuilder] = field(default_factory=dict)
    is_exact: Callable[[Any], bool] | None = None
    """Given the non-indexed operand, returns whether it is a plain OR of terms, whose matches need no recheck."""


def _shortened(term: bytes, kept: int = 1) -> bytes:
    return term if len(term) <= TERM_BYTES_MAX else term[:kept] + blake2b(term, digest_size=_DIGEST_BYTES).digest()


# ---- jsonb ---------------------------------------------------------------------------------------


def _scalar(value: Any) -> bytes:
    if isinstance(value, str):
        return b"s" + value.encode()
    if value is None or isinstance(value, bool):
        return repr(value).encode()
    return b"n" + format(value.normalize(), "f").encode() if value else b"n0"


def _json_terms(tree: Any, *, element: bool = True) -> Iterator[bytes]:
    """Yield a term for each key and scalar. Strings in arrays are treated as keys."""
    if isinstance(tree, dict):
        for key, value in tree.items():
            yield _shortened(b"k" + key.encode())
            yield from _json_terms(value, element=False)
    elif isinstance(tree, list | tuple):
        for value in tree:
            yield from _json_terms(value)
    elif element and isinstance(tree, str):
        yield _shortened(b"k" + tree.encode())
    else:
        yield _shortened(_scalar(tree))


def _json_paths(tree: Any, path: bytes = b"") -> Iterator[bytes]:
    """Yield a digest of each scalar together with the path of keys that leads to it."""
    if isinstance(tree, dict):
        for key, value in tree.items():
            yield from _json_paths(value, path + key.encode() + b"\0")
    elif isinstance(tree, list | tuple):
        for value in tree:
            yield from _json_paths(value, path)
    else:
        yield blake2b(path + _scalar(tree), digest_size=8).digest()


def _has_key(_context: Any, key: str) -> TermQuery:
    return Term(_shortened(b"k" + key.encode()))


def _has_keys(combine: Callable[[Iterable[TermQuery]], TermQuery]) -> TermQueryBuilder:
    return lambda context, keys: combine(_has_key(context, key) for key in keys.elements if key is not None)


def _all_terms(terms: Callable[[Any], Iterable[bytes]]) -> TermQueryBuilder:
    return lambda _context, value: every(map(Term, terms(value)))


type _Keys = tuple[str, ...] | None
"""The path of keys that leads to some items of a document, or None if it is unknown."""
_LITERALS: Final = {"true": True, "false": False, "null": None}
_DEPTH_MAX: Final = 50


@dataclass(frozen=True, slots=True)
class _JsonPaths:
    """Converts a jsonpath to a term query.

    With `has_keys` (jsonb_ops), each key and each scalar is a term. Otherwise (jsonb_path_ops), a term is a digest of a
    scalar and the keys that lead to it.
    """

    has_keys: bool

    def of_predicate(self, node: PathNode, current: _Keys, depth: int = 0) -> TermQuery:
        """Return the terms that a document must have if the predicate is true. `current` is the path of `@`."""
        if depth > _DEPTH_MAX:
            return None
        if node.kind in ("&&", "||"):
            parts = [self.of_predicate(part, current, depth + 1) for part in node.parts]
            return every(parts) if node.kind == "&&" else either(parts)
        if node.kind == "exists":
            return self.of_path(node.parts[0], current, depth)
        for path, other in (node.parts, node.parts[::-1]) if node.kind == "==" else ():
            if other.kind in ("string", "number", *_LITERALS):
                return self.of_path(path, current, depth, other)
        return None

    def of_path(self, node: PathNode, current: _Keys, depth: int = 0, equal: PathNode | None = None) -> TermQuery:
        """Return the terms that a document must have if the path selects an item (equal to `equal`, if given)."""
        base, *steps = node.parts if node.kind == "path" else (node,)
        if base.kind not in ("$", "@"):
            return None
        keys, asked = () if base.kind == "$" else current, []
        for step in each(steps):
            if step.kind == "key":
                keys = None if keys is None else (*keys, str(step.value))
                asked.append(_has_key(None, str(step.value)) if self.has_keys else None)
            elif step.kind == "?":
                asked.append(self.of_predicate(step.parts[0], keys, depth + 1))
            elif step.kind in (".*", ".**"):
                keys = None
            elif step.kind not in ("[*]", "[]"):  # a method produces items that are not in the document
                return every(asked)
        return every([*asked, None if equal is None else self._of_scalar(keys, _LITERALS.get(equal.kind, equal.value))])

    def _of_scalar(self, keys: _Keys, value: Any) -> TermQuery:
        if self.has_keys:  # a string has different terms in an array and in an object
            return either(Term(term) for element in (True, False) for term in _json_terms(value, element=element))
        path = None if keys is None else b"".join([key.encode() + b"\0" for key in keys])
        return None if path is None else every(map(Term, _json_paths(value, path)))


def _jsonb(terms: Callable[[Any], Iterable[bytes]], *, keys: bool) -> TermClass:
    def of_value(value: Any) -> Iterable[bytes]:
        return terms(value.value)

    paths = _JsonPaths(keys)
    asks: dict[tuple[str, int], TermQueryBuilder] = {
        ("jsonb_contains", 0): _all_terms(of_value),
        ("jsonb_contained", 1): _all_terms(of_value),
        ("jsonb_path_exists_opr", 0): lambda _context, path: paths.of_path(path.root, None),
        ("jsonb_path_match_opr", 0): lambda _context, path: paths.of_predicate(path.root, None),
    }
    if keys:
        asks |= {
            ("jsonb_exists", 0): _has_key,
            ("jsonb_exists_any", 0): _has_keys(either),
            ("jsonb_exists_all", 0): _has_keys(every),
        }
    return TermClass(of_value, asks)


# ---- arrays, hstore, single values ---------------------------------------------------------------


def _array(type_oid: int) -> TermClass:
    encode = key_encoder([(element_of(type_oid), False, False)])

    def terms(value: Any) -> Iterable[bytes]:
        return [_shortened(encode((item,))) for item in value.elements if item is not None]

    def of_query(tree: tuple[Any, ...], depth: int = 0) -> TermQuery:
        """Convert an intarray query_int to a term query."""
        if tree[0] == "word":
            return Term(encode((int(tree[1]),)))
        if tree[0] == "!" or depth > _DEPTH_MAX:
            return None
        return (every if tree[0] == "&" else either)([of_query(part, depth + 1) for part in tree[1:]])

    contains = _all_terms(terms)
    asks = {("arraycontains", 0): contains, ("arraycontained", 1): contains, ("array_eq", 0): contains}
    for operand in (0, 1):
        asks["arrayoverlap", operand] = lambda _context, value: either(map(Term, terms(value)))
        asks["_int_overlap", operand] = asks["arrayoverlap", operand]
    asks["boolop", 0] = asks["rboolop", 1] = lambda _context, query: of_query(query_tree(query))
    return TermClass(
        terms, asks | {("array_eq", 1): contains, ("_int_contains", 0): contains, ("_int_contained", 1): contains}
    )


def _hstore_terms(value: Sequence[tuple[str, str | None]]) -> Iterator[bytes]:
    for key, item in value:
        yield _shortened(b"k" + key.encode())
        yield _shortened(b"v" + (key if item is None else f"{key}\0{item}").encode())


_HSTORE: Final = TermClass(
    _hstore_terms,
    {
        ("hstore_contains", 0): _all_terms(_hstore_terms),
        ("hstore_contained", 1): _all_terms(_hstore_terms),
        ("hstore_exists", 0): _has_key,
        ("hstore_exists_any", 0): _has_keys(either),
        ("hstore_exists_all", 0): _has_keys(every),
    },
)


def _single(type_oid: int, *, sorted_terms: bool) -> TermClass:
    """Build a btree_gin class, in which each value has a single term: its key encoding.

    `asks` is keyed by operator symbol, because the planner maps each comparison function to its symbol. With
    `sorted_terms`, a long value keeps `TERM_BYTES_MAX` bytes before its digest, so that range conditions can use the
    index.
    """
    encode = key_encoder([(type_oid, False, False)])

    def term(value: Any) -> bytes:
        return _shortened(encode((value,)), TERM_BYTES_MAX if sorted_terms else 1)

    def bound(value: Any, *, is_end: bool, is_behind: bool) -> TermQuery:
        key = encode((value,))
        if len(key) > TERM_BYTES_MAX:  # long values with this prefix end in digests, which are unordered
            key = key[:TERM_BYTES_MAX] + b"\xff" * (_DIGEST_BYTES + 1) * is_end
        elif is_behind:
            key += b"\0"
        return Between(end=key) if is_end else Between(start=key)

    asks: dict[tuple[str, int], TermQueryBuilder] = {}
    asks["=", 0] = asks["=", 1] = lambda _context, value: Term(term(value))
    if sorted_terms or kind_of(type_oid) in _SHORT_KINDS or type_oid in _SHORT_TYPES:
        asks["<", 0] = asks[">", 1] = lambda _context, value: bound(value, is_end=True, is_behind=False)
        asks["<=", 0] = asks[">=", 1] = lambda _context, value: bound(value, is_end=True, is_behind=True)
        asks[">", 0] = asks["<", 1] = lambda _context, value: bound(value, is_end=False, is_behind=True)
        asks[">=", 0] = asks["<=", 1] = lambda _context, value: bound(value, is_end=False, is_behind=False)
    return TermClass(lambda value: (term(value),), asks)


# ---- trigrams ------------------------------------------------------------------------------------


@lru_cache(maxsize=1 << 15)
def _word_terms(word: str) -> tuple[bytes, ...]:
    return tuple(piece.encode() for piece in pg_trgm.pieces_of(word))


def _trigrams(*, former: bool) -> TermClass:
    """Build the pg_trgm class. `former` selects the terms used by indexes created up to release 0.6.0."""

    def terms(text: str) -> Iterable[bytes]:
        return {term for word in pg_trgm.words_of(text, former=former) for term in _word_terms(word)}

    def fixed_pieces(pattern: str) -> list[str]:
        """Return the trigrams of a LIKE pattern's literal parts, which every match must contain."""
        found: set[str] = set()
        for word, begins, ends in pg_trgm.fixed_words(pattern, former=former):
            padded = f"{'  ' * begins}{word}{' ' * ends}"
            found.update(padded[at : at + 3] for at in range(len(padded) - 2))
        return sorted(found)

    def like(_context: Any, pattern: str) -> TermQuery:
        return every(Term(piece.encode()) for piece in fixed_pieces(pattern))

    def like_with_dotted_i(_context: Any, pattern: str) -> TermQuery:
        """Handle ILIKE for the old term format, which preserves U+0130 although ILIKE treats it as i."""
        spellings = (product(*("i\u0130" if c == "i" else c for c in piece)) for piece in fixed_pieces(lower(pattern)))
        return every(either(Term("".join(spelling).encode()) for spelling in same) for same in spellings)

    ilike = like_with_dotted_i if former else like

    def regex(*, any_case: bool) -> TermQueryBuilder:
        def ask(context: Any, source: str) -> TermQuery:
            patterns, like_query = pg_trgm.like_patterns(source, any_case=any_case), ilike if any_case else like
            return None if patterns is None else either([like_query(context, pattern) for pattern in patterns])

        return ask

    def alike(setting: str) -> TermQueryBuilder:
        def ask(context: Any, text: str) -> TermQuery:
            pieces = tuple(Term(term) for term in sorted(terms(text)))
            wanted = max(math.ceil(pg_trgm.limit(context, setting) * len(pieces) - 1e-6), 1)
            return Some(wanted, pieces) if pieces else None

        return ask

    patterns = {"texticlike": ilike, "textregexeq": regex(any_case=False), "texticregexeq": regex(any_case=True)}
    return TermClass(
        terms,
        {
            **{(name + ctype, 0): ask for name, ask in patterns.items() for ctype in ("", "_ascii")},
            ("textlike", 0): like,
            ("texteq", 0): _all_terms(terms),
            ("texteq", 1): _all_terms(terms),
            ("similarity_op", 0): alike("pg_trgm.similarity_threshold"),
            ("similarity_op", 1): alike("pg_trgm.similarity_threshold"),
            ("word_similarity_commutator_op", 0): alike("pg_trgm.word_similarity_threshold"),
            ("word_similarity_op", 1): alike("pg_trgm.word_similarity_threshold"),
            ("strict_word_similarity_commutator_op", 0): alike("pg_trgm.strict_word_similarity_threshold"),
            ("strict_word_similarity_op", 1): alike("pg_trgm.strict_word_similarity_threshold"),
        },
    )


# ---- ltree ---------------------------------------------------------------------------------------


def _paths(path: str) -> list[str]:
    """Return a path and all of its ancestors."""
    labels = path.split(".")
    return [".".join(labels[:count]) for count in range(1, len(labels) + 1)] if path else []


def _ltree_terms(path: str) -> Iterable[bytes]:
    """The terms of an ltree: its ancestors and the path itself."""
    return [*(b"a" + ancestor.encode() for ancestor in _paths(path)), _shortened(b"e" + path.encode())]


def _descendants_query(_context: Any, path: str) -> TermQuery:
    return Term(b"a" + path.encode()) if path else None


def _ancestors_query(_context: Any, path: str) -> TermQuery:
    return either(Term(_shortened(b"e" + ancestor.encode())) for ancestor in ("", *_paths(path)))


def _lquery_query(context: Any, query: str) -> TermQuery:
    """Return a term query for all paths that start with the leading literal labels of an lquery pattern."""
    plain = takewhile(lambda label: label.replace("_", "a").isalnum(), query.split("."))
    return _descendants_query(context, ".".join(plain))


def _any_lquery_query(context: Any, queries: Any) -> TermQuery:
    return either(_lquery_query(context, query) for query in each(queries.elements) if query is not None)


_LTREE: Final = TermClass(
    _ltree_terms,
    {
        ("ltree_risparent", 0): _descendants_query,
        ("ltree_isparent", 1): _descendants_query,
        ("ltree_isparent", 0): _ancestors_query,
        ("ltree_risparent", 1): _ancestors_query,
        ("ltree_eq", 0): lambda _context, path: Term(_shortened(b"e" + path.encode())),
        ("ltree_eq", 1): lambda _context, path: Term(_shortened(b"e" + path.encode())),
        ("lt_q_regex", 0): _any_lquery_query,
        ("lt_q_rregex", 1): _any_lquery_query,
        ("ltq_regex", 0): _lquery_query,
        ("ltq_rregex", 1): _lquery_query,
    },
)

# ---- text search ---------------------------------------------------------------------------------


def _lexemes(vector: Any) -> Iterable[bytes]:
    return [lexeme.encode() for lexeme, _ in vector]


def _asked(tree: Any) -> TermQuery:
    if isinstance(tree, Word):
        return Term(tree.lexeme.encode(), tree.prefix)
    if not isinstance(tree, BinaryOperator):
        return None
    return (either if tree.op == "|" else every)((_asked(tree.left), _asked(tree.right)))


def _search(_context: Any, query: str) -> TermQuery:
    return _asked(parse_query(query))


def _is_or_of_words(query: str) -> bool:
    """Whether a query consists only of words and ORs. The index stores neither weights nor positions."""
    stack = [parse_query(query)]
    while stack:
        tree = stack.pop()
        if isinstance(tree, BinaryOperator) and tree.op == "|":
            stack += (tree.left, tree.right)
        elif not isinstance(tree, Word) or tree.weights:
            return False
    return True


_CLASSES: Final = {
    "tsvector_ops": TermClass(_lexemes, {("ts_match_vq", 0): _search, ("ts_match_qv", 1): _search}, _is_or_of_words),
    "jsonb_ops": _jsonb(_json_terms, keys=True),
    "jsonb_path_ops": _jsonb(_json_paths, keys=False),
    "gin_hstore_ops": _HSTORE,
    "gist_hstore_ops": _HSTORE,
    "gist_ltree_ops": _LTREE,
    **dict.fromkeys(TRIGRAM_CLASSES, _trigrams(former=False)),
    FORMER_TRIGRAMS: _trigrams(former=True),
    **dict.fromkeys(DISTANCES, TermClass(lambda value: ())),
}


@cache
def term_class(name: str, type_oid: int) -> TermClass:
    """Return the named operator class for a type. btree_gin classes have the same names as btree classes."""
    if name in ("array_ops", "gin__int_ops", "gist__int_ops", "gist__intbig_ops"):
        return _array(type_oid)
    return _CLASSES.get(name) or _single(type_oid, sorted_terms=name == SORTED)


def answers_only_equality(name: str, type_oid: int) -> bool:
    """Whether this is a btree_gin class whose terms do not sort in value order."""
    return {function for function, _ in term_class(name, type_oid).asks} == {"="}
