"""ts_rewrite, which replaces occurrences of one subquery within a tsquery by another.

Source: PostgreSQL 15, src/backend/utils/adt/{tsquery_rewrite,tsquery_util}.c, src/include/utils/pg_crc.h.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from shardforge.sql.functions.registry import implements
from shardforge.sql.types.textsearch import (
    BinaryOperator,
    Not,
    Query,
    Word,
    format_query,
    operator_key,
    parse_query,
    word_key,
)

_FLAT: Final = ("&", "|")


class _Node(NamedTuple):
    """A word, or an operator with any number of operands, which are stored in reverse textual order."""

    key: tuple[Any, ...]
    """The key by which nodes are sorted and compared. Weights and prefixes do not count."""
    word: Word | None = None
    op: str = ""
    operands: tuple[_Node, ...] = ()
    distance: int = 0
    new: bool = False
    """Whether this node is a substitute, within which nothing further is replaced."""


def _operator(op: str, operands: Sequence[_Node], distance: int = 0) -> _Node:
    key = operator_key(op, [operand.key for operand in operands], distance)
    return _Node(key, None, op, tuple(operands), distance)


def _node(query: Query, *, flat: bool) -> _Node:
    """Convert a query to a node. With `flat`, a & b & c becomes one operator with sorted operands."""
    if isinstance(query, Word):
        return _Node(word_key(query), query)
    if isinstance(query, Not):
        return _operator("!", (_node(query.arg, flat=flat),))
    operands = [_node(query.right, flat=flat), _node(query.left, flat=flat)]
    if flat and query.op in _FLAT:
        parts = [part for one in operands for part in (one.operands if one.op == query.op else (one,))]
        return _operator(query.op, sorted(parts, key=_key))
    return _operator(query.op, operands, query.distance)


def _key(node: _Node) -> tuple[Any, ...]:
    return node.key


def _sorted(node: _Node) -> _Node:
    """Sort a node's operands recursively, except for the operands of phrase operators."""
    operands = [_sorted(operand) for operand in node.operands]
    if not operands:
        return node
    return _operator(node.op, operands if node.op == "<>" else sorted(operands, key=_key), node.distance)


def _query(node: _Node) -> Query:
    if node.word is not None:
        return node.word
    right, *others = map(_query, node.operands)
    if node.op == "!":
        return Not(right)
    for left in (*others[:1], *reversed(others[1:])):
        right = BinaryOperator(node.op, left, right, node.distance)
    return right


def _substitute_node(node: _Node, target: _Node, substitute: _Node | None) -> _Node | None:
    """Substitute a node that equals the target, or the subset of its operands that equals the target's."""
    if node.key == target.key:
        return substitute
    if node.op != target.op or node.op not in _FLAT:
        return node
    unmatched, others = list(reversed(target.operands)), list[_Node]()
    for operand in node.operands:
        if unmatched and operand.key == unmatched[-1].key:
            unmatched.pop()
        else:
            others.append(operand)
    if unmatched:
        return node
    if substitute is not None:
        others.append(_sorted(substitute)._replace(new=True))
    return _operator(node.op, sorted(others, key=_key))


def _rewritten(node: _Node, target: _Node, substitute: _Node | None) -> _Node | None:
    """Replace every occurrence of the target in a node. Returns None if nothing is left."""
    found = None if node.new else _substitute_node(node, target, substitute)
    if node.new or found is None or found.new or found.word is not None:
        return node if node.new else found
    operands = [new for one in found.operands if (new := _rewritten(one, target, substitute)) is not None]
    if len(operands) < 2 and found.op != "!":
        return operands[0] if operands else None
    return _operator(found.op, operands, found.distance) if operands else None


@implements("tsquery_rewrite")
def ts_rewrite(query: str, target: str, substitute: str) -> str:
    """Replace `target` by `substitute` in a query. An empty substitute removes the target."""
    tree, wanted, given = parse_query(query), parse_query(target), parse_query(substitute)
    if tree is None or wanted is None:
        return query
    new = None if given is None else _node(given, flat=False)._replace(new=True)
    found = _rewritten(_node(tree, flat=True), _node(wanted, flat=True), new)
    return "" if found is None else format_query(_query(found))
