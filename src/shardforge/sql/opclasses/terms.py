"""The operator classes of inverted indexes (GIN, and GiST over the same types).

An inverted index maps *terms* to rows. A term is a byte string extracted from a value, such as an array element, a JSON
key or a lexeme. A search lists terms of which a matching row must have all or some.

Source: PostgreSQL 15, src/backend/access/gin/ginarrayproc.c, utils/adt/jsonb_gin.c.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from itertools import pairwise, takewhile
from typing import TYPE_CHECKING, Any, Final

from shardforge.encoding.keys import key_encoder, prefix_end
from shardforge.encoding.storedtypes import element_of, kind_of
from shardforge.scheduler.yielding import each
from shardforge.sql.opclasses.base import IndexedType, Operator, OperatorClass, QueryBuilder, Strategy, operator_class
from shardforge.sql.opclasses.queries import KeyQuery, Region, Stretch, Term, either, every
from shardforge.sql.pgdata import EQUAL, GREATER, GREATER_EQUAL, LESS_EQUAL
from shardforge.sql.types import oids
from shardforge.sql.types.contrib.query_int import query_tree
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


class Terms(OperatorClass):
    """A class that is defined by a function for the terms of a value, and a table of query builders."""

    many_keys = True

    def __init__(
        self,
        terms: Callable[[Any], Iterable[bytes]],
        asks: Mapping[tuple[str, int], QueryBuilder],
        is_exact: Callable[[Any], bool] | None = None,
        exclusion_operators: tuple[str, ...] = (),
    ) -> None:
        """`asks` is keyed by the `prosrc` of an operator's function, and by the side of the indexed argument."""
        self._terms, self._asks, self._is_exact = terms, asks, is_exact
        self.exclusion_operators = exclusion_operators

    def keys(self, value: Any) -> Iterable[bytes]:
        return self._terms(value)

    def strategy(self, operator: Operator) -> Strategy | None:
        ask = self._asks.get((operator.function, operator.side))
        return None if ask is None else Strategy(ask, is_exact=self._is_exact)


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


def _has_key(_context: Any, key: str) -> KeyQuery:
    return Term(_shortened(b"k" + key.encode()))


def _has_keys(combine: Callable[[Iterable[KeyQuery]], KeyQuery]) -> QueryBuilder:
    return lambda context, keys: combine(_has_key(context, key) for key in keys.elements if key is not None)


def all_terms(terms: Callable[[Any], Iterable[bytes]]) -> QueryBuilder:
    """Build queries for all terms of the operand."""
    return lambda _context, value: every(map(Term, terms(value)))


type _Keys = tuple[str, ...] | None
"""The path of keys that leads to some items of a document, or None if it is unknown."""
_LITERALS: Final = {"true": True, "false": False, "null": None}
_DEPTH_MAX: Final = 50


@dataclass(frozen=True, slots=True)
class _JsonPaths:
    """Converts a jsonpath to a key query.

    With `has_keys` (jsonb_ops), each key and each scalar is a term. Otherwise (jsonb_path_ops), a term is a digest of a
    scalar and the keys that lead to it.
    """

    has_keys: bool

    def of_predicate(self, node: PathNode, current: _Keys, depth: int = 0) -> KeyQuery:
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

    def of_path(self, node: PathNode, current: _Keys, depth: int = 0, equal: PathNode | None = None) -> KeyQuery:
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

    def _of_scalar(self, keys: _Keys, value: Any) -> KeyQuery:
        if self.has_keys:  # a string has different terms in an array and in an object
            return either(Term(term) for element in (True, False) for term in _json_terms(value, element=element))
        path = None if keys is None else b"".join([key.encode() + b"\0" for key in keys])
        return None if path is None else every(map(Term, _json_paths(value, path)))


@operator_class("jsonb_ops", "jsonb_path_ops")
def _jsonb(column: IndexedType) -> Terms:
    keys = column.class_name == "jsonb_ops"

    def of_value(value: Any) -> Iterable[bytes]:
        return _json_terms(value.value) if keys else _json_paths(value.value)

    paths = _JsonPaths(keys)
    asks: dict[tuple[str, int], QueryBuilder] = {
        ("jsonb_contains", 0): all_terms(of_value),
        ("jsonb_contained", 1): all_terms(of_value),
        ("jsonb_path_exists_opr", 0): lambda _context, path: paths.of_path(path.root, None),
        ("jsonb_path_match_opr", 0): lambda _context, path: paths.of_predicate(path.root, None),
    }
    if keys:
        asks |= {
            ("jsonb_exists", 0): _has_key,
            ("jsonb_exists_any", 0): _has_keys(either),
            ("jsonb_exists_all", 0): _has_keys(every),
        }
    return Terms(of_value, asks)


# ---- arrays, hstore, single values ---------------------------------------------------------------


@operator_class("array_ops", "gin__int_ops", "gist__int_ops", "gist__intbig_ops")
def _array(column: IndexedType) -> Terms:
    encode = key_encoder([(element_of(column.type_oid), False, False)])

    def terms(value: Any) -> Iterable[bytes]:
        return [_shortened(encode((item,))) for item in value.elements if item is not None]

    def of_query(tree: tuple[Any, ...], depth: int = 0) -> KeyQuery:
        """Convert an intarray query_int to a key query."""
        if tree[0] == "word":
            return Term(encode((int(tree[1]),)))
        if tree[0] == "!" or depth > _DEPTH_MAX:
            return None
        return (every if tree[0] == "&" else either)([of_query(part, depth + 1) for part in tree[1:]])

    contains = all_terms(terms)

    def contains_without_nulls(context: Any, value: Any) -> KeyQuery:
        """No array contains NULL, although `=` treats NULL elements as equal."""
        return either(()) if any(item is None for item in value.elements) else contains(context, value)

    asks: dict[tuple[str, int], QueryBuilder] = {}
    asks["arraycontains", 0] = asks["arraycontained", 1] = contains_without_nulls
    asks["array_eq", 0] = contains
    for place in (0, 1):
        asks["arrayoverlap", place] = lambda _context, value: either(map(Term, terms(value)))
        asks["_int_overlap", place] = asks["arrayoverlap", place]
    asks["boolop", 0] = asks["rboolop", 1] = lambda _context, query: of_query(query_tree(query))
    asks |= {("array_eq", 1): contains, ("_int_contains", 0): contains, ("_int_contained", 1): contains}
    return Terms(terms, asks, exclusion_operators=("=", "&&"))


def _hstore_terms(value: Sequence[tuple[str, str | None]]) -> Iterator[bytes]:
    for key, item in value:
        yield _shortened(b"k" + key.encode())
        yield _shortened(b"v" + (key if item is None else f"{key}\0{item}").encode())


@operator_class("gin_hstore_ops", "gist_hstore_ops")
def _hstore(_column: IndexedType) -> Terms:
    asks = {
        ("hstore_contains", 0): all_terms(_hstore_terms),
        ("hstore_contained", 1): all_terms(_hstore_terms),
        ("hstore_exists", 0): _has_key,
        ("hstore_exists_any", 0): _has_keys(either),
        ("hstore_exists_all", 0): _has_keys(every),
    }
    return Terms(_hstore_terms, asks)


def needs_sorted_terms(type_oid: int) -> bool:
    """Whether a type has keys so long that its `ScalarTerms` sort in value order only with `sorted_terms`."""
    return kind_of(type_oid) not in _SHORT_KINDS and type_oid not in _SHORT_TYPES


class ScalarTerms(OperatorClass):
    """A scalar column of an inverted index, as in btree_gin. Its key is the value's key form, shortened."""

    is_lossless = True

    def __init__(self, type_oid: int, *, sorted_terms: bool) -> None:
        """With `sorted_terms`, a long value keeps `TERM_BYTES_MAX` bytes before its digest, so bounds can find it."""
        self._encode = key_encoder([(type_oid, False, False)])
        self._kept = TERM_BYTES_MAX if sorted_terms else 1
        self._serves_bounds = sorted_terms or not needs_sorted_terms(type_oid)

    def key(self, value: Any) -> bytes:
        return _shortened(self._encode((value,)), self._kept)

    def strategy(self, operator: Operator) -> Strategy | None:
        if operator.comparison in (0, EQUAL) or not self._serves_bounds:
            return None
        return Strategy(lambda _context, value: self._bound(value, operator.comparison), is_wide=True)

    def _bound(self, value: Any, comparison: int) -> Region:
        key, is_end = self._encode((value,)), comparison < EQUAL
        if len(key) > TERM_BYTES_MAX:  # long values with this prefix end in digests, which are unordered
            key = key[:TERM_BYTES_MAX] + b"\xff" * (_DIGEST_BYTES + 1) * is_end
        elif comparison in (LESS_EQUAL, GREATER):
            key += b"\0"
        return Region((Stretch(b"", key) if is_end else Stretch(key, b"\xff"),))


class SingleTerm(OperatorClass):
    """Adapts a class with one key per value to an inverted index, in which that key is the value's only term."""

    def __init__(self, inner: OperatorClass) -> None:
        self._inner, self.is_lossless = inner, inner.is_lossless

    def keys(self, value: Any) -> Iterable[bytes]:
        return (self._inner.key(value),)

    def strategy(self, operator: Operator) -> Strategy | None:
        if operator.comparison == EQUAL and self.is_lossless:
            return Strategy(lambda _context, value: Term(self._inner.key(value)))
        return self._inner.strategy(operator)

    def extent(self, value: Any) -> tuple[float, float] | None:
        return self._inner.extent(value)


# ---- ltree ---------------------------------------------------------------------------------------


def _paths(path: str) -> list[str]:
    """Return a path and all of its ancestors."""
    labels = path.split(".")
    return [".".join(labels[:count]) for count in range(1, len(labels) + 1)] if path else []


def _ltree_terms(path: str) -> Iterable[bytes]:
    """The terms of an ltree: its ancestors and the path itself."""
    return [*(b"a" + ancestor.encode() for ancestor in _paths(path)), _shortened(b"e" + path.encode())]


def _descendants_query(_context: Any, path: str) -> KeyQuery:
    return Term(b"a" + path.encode()) if path else None


def _equal_query(_context: Any, path: str) -> KeyQuery:
    return Term(_shortened(b"e" + path.encode()))


def _ancestors_query(context: Any, path: str) -> KeyQuery:
    return either(_equal_query(context, ancestor) for ancestor in ("", *_paths(path)))


def _lquery_query(context: Any, query: str) -> KeyQuery:
    """Return a key query for all paths that start with the leading literal labels of an lquery pattern."""
    plain = takewhile(lambda label: label.replace("_", "a").isalnum(), query.split("."))
    return _descendants_query(context, ".".join(plain))


def _any_lquery_query(context: Any, queries: Any) -> KeyQuery:
    return either(_lquery_query(context, query) for query in each(queries.elements) if query is not None)


def _compared_query(comparison: int, path: str) -> KeyQuery:
    """Return a key query for the paths on one side of a path. A path sorts directly before its descendants."""
    if comparison == GREATER_EQUAL and not path:  # the empty path has no ancestor term
        return None
    if comparison > EQUAL:
        start = b"a" + path.encode() + b"\0" * (comparison == GREATER)
        return Region((Stretch(start, prefix_end(b"a")),))
    # The descendants of the path's ancestors lie on both sides of it, so read the gaps between those terms.
    ancestors = ["", *_paths(path)]
    terms = [b"a" + ancestor.encode() for ancestor in ancestors]
    gaps = Region(tuple([Stretch(before + b"\0", after) for before, after in pairwise(terms)]))
    equal = ancestors if comparison == LESS_EQUAL else ancestors[:-1]
    return either([gaps, *[_equal_query(None, ancestor) for ancestor in equal]])


class _LabelPaths(Terms):
    """An ltree column, whose terms also serve inequalities."""

    def strategy(self, operator: Operator) -> Strategy | None:
        if operator.comparison in (0, EQUAL):
            return super().strategy(operator)
        return Strategy(lambda _context, path: _compared_query(operator.comparison, path), is_wide=True)


@operator_class("gist_ltree_ops")
def _ltree(_column: IndexedType) -> Terms:
    asks: dict[tuple[str, int], QueryBuilder] = {
        ("ltree_risparent", 0): _descendants_query,
        ("ltree_isparent", 1): _descendants_query,
        ("ltree_isparent", 0): _ancestors_query,
        ("ltree_risparent", 1): _ancestors_query,
        ("ltree_eq", 0): _equal_query,
        ("ltree_eq", 1): _equal_query,
        ("lt_q_regex", 0): _any_lquery_query,
        ("lt_q_rregex", 1): _any_lquery_query,
        ("ltq_regex", 0): _lquery_query,
        ("ltq_rregex", 1): _lquery_query,
    }
    return _LabelPaths(_ltree_terms, asks, exclusion_operators=("=",))


# ---- text search ---------------------------------------------------------------------------------


def _lexemes(vector: Any) -> Iterable[bytes]:
    return [lexeme.encode() for lexeme, _ in vector]


def _asked(tree: Any) -> KeyQuery:
    if isinstance(tree, Word):
        text = tree.lexeme.encode()
        return Region((Stretch(text, prefix_end(text)),)) if tree.prefix else Term(text)
    if not isinstance(tree, BinaryOperator):
        return None
    return (either if tree.op == "|" else every)((_asked(tree.left), _asked(tree.right)))


def _search(_context: Any, query: str) -> KeyQuery:
    return _asked(parse_query(query))


def _is_or_of_words(query: str) -> bool:
    """Whether a query consists only of words and ORs. The index stores neither weights nor positions."""
    left = [parse_query(query)]
    while left:
        tree = left.pop()
        if isinstance(tree, BinaryOperator) and tree.op == "|":
            left += (tree.left, tree.right)
        elif not isinstance(tree, Word) or tree.weights:
            return False
    return True


@operator_class("tsvector_ops")
def _text_search(_column: IndexedType) -> Terms:
    return Terms(_lexemes, {("ts_match_vq", 0): _search, ("ts_match_qv", 1): _search}, _is_or_of_words)
