"""Traverses and rewrites bound trees, and finds the columns that expressions use and relations return. PURE."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import fields, is_dataclass, replace
from functools import cache
from itertools import chain, repeat
from operator import is_not
from typing import Any, cast, get_args

from shardforge.scheduler.yielding import parts, yield_point
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.bind.tree.node import CachesFacts, CachesNodes
from shardforge.sql.bind.tree.sqljson import JSON_PARTS

EXPRESSIONS: tuple[type, ...] = (
    *get_args(tree.Expression),
    tree.AggregateCall,
    tree.WindowCall,
    tree.SortKey,
    tree.XmlColumn,
    *JSON_PARTS,
)


_FIELDS: dict[type, tuple[str, ...] | None] = {}


def field_names(kind: Any) -> tuple[str, ...] | None:
    """The fields of a dataclass; None for any other type."""
    try:
        return _FIELDS[kind]
    except KeyError:
        found = _FIELDS[kind] = tuple(field.name for field in fields(kind)) if is_dataclass(kind) else None
        return found


def nodes(value: Any) -> Iterator[Any]:
    """Every node under `value` in preorder, including `value`. Catalog descriptors are not traversed."""
    is_cacheable = isinstance(value, CachesNodes)
    if is_cacheable and (below := getattr(value, "below", None)) is not None:
        yield_point()
        return chain((value,), below)
    found: list[Any] = []
    _collect((value,), found)
    if is_cacheable and len(found) <= _KEPT_MAX:
        value.below = found[1:]
    return chain.from_iterable(parts(found))  # the caller's loop can be long too, so `parts` adds yield points to it


def _collect(values: Iterable[Any], found: list[Any]) -> None:
    """This is the planner's hottest loop, so columns and the pairs that define them take no call."""
    for value in values:
        kind: Any = type(value)
        if kind is tree.ColumnRef:
            found.append(value)
        elif kind is tuple:
            if len(value) == 2 and type(value[1]) is tree.ColumnRef and type(value[0]) is int:
                found.append(value[1])
            else:
                _collect(value, found)
        elif kind in _LEAVES:
            continue
        elif (names := branches(kind)) is not None:
            found.append(value)
            if isinstance(value, CachesNodes) and (below := getattr(value, "below", None)) is not None:
                found += below
                yield_point()
                continue
            if not len(found) % _NODES_PER_YIELD:
                yield_point()
            for name in names:
                inner = getattr(value, name)
                if inner is not None:
                    _collect(inner if type(inner) is tuple else (inner,), found)
        elif isinstance(value, _SEQUENCES):
            _collect(value, found)


@cache
def branches(kind: Any) -> tuple[str, ...] | None:
    """The fields of a dataclass that may hold parts of a tree; None for any other type."""
    if not is_dataclass(kind):
        return None
    if kind is tree.Const:
        return ()
    return tuple(
        field.name for field in fields(kind) if field.compare and not _WITHOUT_NODES.fullmatch(str(field.type))
    )


_WITHOUT_NODES = re.compile(
    r"(?:\b(?:int|float|str|bool|None|ColumnId|Order|Table|Index|tuple|frozenset|Mapping)\b|\W)+"
)
"""Matches the annotations (which are strings) of fields that cannot hold nodes."""
_SEQUENCES = (tuple, list)
_LEAVES = frozenset((int, str, bool, float, bytes))
_NODES_PER_YIELD = 61
"""A prime, because columns are counted but never yield, and a repeating pattern must not skip every yield point."""
ENDS = _LEAVES | {type(None), tree.ColumnRef, tree.OutputColumn}
"""The most common value types in a tree that have no children. Walks test for these to avoid a recursive call."""
_KEPT_MAX = 256
"""Maximum number of descendants that a node caches. Without a limit, memory would be quadratic in the tree's depth."""
_WITHOUT_FACTS = _LEAVES | {tree.Const, tree.Param}
_NO_FACTS: tuple[frozenset[ColumnId], bool] = (frozenset(), False)
_CACHED_LIST_MAX = 16
"""Maximum length of a list for which `references` uses each item's cached result.

A longer list is walked as a whole, because a walk has yield points.
"""


def references(value: Any) -> set[ColumnId]:
    """The columns that expressions under `value` reference, including inside subqueries."""
    if type(value) is tree.ColumnRef:
        return {value.column}
    if not isinstance(value, _SEQUENCES) or len(value) > _CACHED_LIST_MAX:
        return set(_facts(value)[0])
    found: set[ColumnId] = set()
    for item in value:
        found.update((item.column,) if type(item) is tree.ColumnRef else _facts(item)[0])
    return found


def _facts(value: Any) -> tuple[frozenset[ColumnId], bool]:
    """The columns under `value`, and whether it is volatile.

    The result is cached only on `value`. Caching it on every descendant would take memory quadratic in the depth.
    """
    if value is None or type(value) in _WITHOUT_FACTS:
        return _NO_FACTS
    is_cacheable = isinstance(value, CachesFacts)
    facts: tuple[frozenset[ColumnId], bool] | None = getattr(value, "facts", None) if is_cacheable else None
    if facts is None:
        columns, volatile = set(), False
        for node in nodes(value):
            if type(node) is tree.ColumnRef:
                columns.add(node.column)
            elif type(node) is tree.Call and (node.volatile == "v" or node.retset):
                volatile = True
        facts = frozenset(columns), volatile
        if is_cacheable:
            value.facts = facts
    return facts


def has(value: Any, *kinds: type) -> bool:
    """Whether a node of one of `kinds` is under `value`."""
    return any(map(issubclass, set(map(type, nodes(value))), repeat(kinds)))


def is_volatile(value: Any) -> bool:
    """Whether it would be observable if `value` were evaluated twice or not at all."""
    return type(value) is not tree.ColumnRef and _facts(value)[1]


def has_set(value: Any) -> bool:
    """Whether an expression calls a set-returning function, ignoring calls inside its subqueries."""
    if isinstance(value, tuple | list):
        return any(has_set(item) for item in value)
    if isinstance(value, tree.Call) and value.retset:
        return True
    names = ("test",) if isinstance(value, tree.Subquery) else field_names(type(value)) or ()
    return any(has_set(inner) for name in names if type(inner := getattr(value, name)) not in _LEAVES)


def rewrite(expression: Any, change: Callable[[Any], Any]) -> Any:
    """Replace each node of `expression` by `change(node)`, outermost first.

    `change` returns None to keep a node and descend into it. The query trees of subqueries are not traversed.
    """
    yield_point()
    changed = change(expression)
    if changed is not None:
        return changed
    updates = {}
    kind: Any = type(expression)
    for name in field_names(kind) or ():
        if name == "query" and isinstance(expression, tree.Subquery):
            continue
        value = getattr(expression, name)
        new = _rewrite_value(value, change)
        if new is not value:
            updates[name] = new
    return replace(expression, **updates) if updates else expression


def _rewrite_value(value: Any, change: Callable[[Any], Any]) -> Any:
    if isinstance(value, EXPRESSIONS):
        return rewrite(value, change)
    if isinstance(value, tuple) and value:
        items = tuple(_rewrite_value(item, change) for item in value)
        return items if any(a is not b for a, b in zip(items, value, strict=True)) else value
    return value


def replaced(value: Any, by_id: Mapping[int, Expression]) -> Any:
    """A copy of a subtree in which expressions are replaced according to `by_id`, which is keyed by id()."""
    found = by_id.get(id(value))
    if found is not None:
        return found
    if type(value) is tuple:
        items = tuple([by_id.get(id(item), item) if type(item) in ENDS else replaced(item, by_id) for item in value])
        return items if any(map(is_not, items, value)) else value
    updates = {}
    kind: Any = type(value)
    for name in branches(kind) or ():
        before = getattr(value, name)
        after = replaced(before, by_id)
        if after is not before:
            updates[name] = after
    return replace(value, **updates) if updates else value


def transformed[T](value: T, change: Callable[[Any], Any]) -> T:
    """Like `rewrite`, but for any subtree, and it also descends into relations."""
    kind: Any = type(value)
    if kind is tuple:
        before: Any = value
        items = tuple([transformed(item, change) for chunk in parts(before) for item in chunk])
        return cast("T", items) if any(map(is_not, items, before)) else value
    names = branches(kind)
    if names is None:
        return value
    yield_point()
    changed: T | None = change(value)
    if changed is not None:
        return changed
    updates = {}
    for name in names:
        if (inner := getattr(value, name)) is not None and (new := transformed(inner, change)) is not inner:
            updates[name] = new
    return cast("T", replace(cast("Any", value), **updates)) if updates else value


def conjuncts(condition: Expression | None) -> list[Expression]:
    """The operands of an AND, flattened. Empty if there is no condition."""
    if condition is None:
        return []
    if isinstance(condition, tree.BoolOp) and condition.op == "and":
        return [part for arg in condition.args for part in conjuncts(arg)]
    return [condition]


def partition(
    conditions: list[Expression], test: Callable[[Expression], bool]
) -> tuple[list[Expression], list[Expression]]:
    """Split conditions into those that pass `test` and those that do not, preserving their order."""
    passed: list[Expression] = []
    failed: list[Expression] = []
    for condition in conditions:
        (passed if test(condition) else failed).append(condition)
    return passed, failed


def conjunction(parts: list[Expression]) -> Expression | None:
    """The AND of `parts`, or None if the list is empty."""
    if not parts:
        return None
    return parts[0] if len(parts) == 1 else tree.BoolOp("and", tuple(parts))


def columns_of(relation: Any) -> tuple[ColumnId, ...]:
    """The columns that a relation yields, in the order of its rows."""
    match relation:
        case tree.Values(columns=ids) | tree.SetOperation(columns=ids):
            return ids
        case tree.FunctionScan(columns=groups, ordinality=ordinality):
            found = tuple(column for group in groups for column in group)
            return found if ordinality is None else (*found, ordinality)
        case tree.Project(outputs=outputs) | tree.ProjectSet(outputs=outputs):
            return tuple(column for column, _ in outputs)
        case tree.Aggregate(keys=keys, calls=calls, grouping=grouping):
            return tuple(column for column, _ in (*keys, *calls, *grouping))
        case tree.Window(input=inner, calls=calls):
            return columns_of(inner) + tuple(column for column, _ in calls)
        case tree.With(body=body):
            return columns_of(body)
    return _columns_by_shape(relation)


def _columns_by_shape(relation: Any) -> tuple[ColumnId, ...]:
    """The columns of joins, scans and pass-through nodes, including the planner's, found by duck typing."""
    if hasattr(relation, "left"):
        if relation.kind in ("semi", "anti"):
            return columns_of(relation.left)
        return columns_of(relation.left) + columns_of(getattr(relation, "right", None) or relation.inner)
    if hasattr(relation, "columns"):
        return tuple(column for column, _ in relation.columns)
    added = tuple(column for column, _, _ in getattr(relation, "subqueries", ()))
    return columns_of(relation.input) + added
