"""Puts a `CollationKey` wherever the order of texts decides in a bound tree. PURE.

Binding takes all text for ordered by its bytes. Where the database or a text of the statement has another collation,
`ordered` goes over the whole tree afterwards. What follows it compares keys, and knows nothing of collations.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache
from operator import is_not
from typing import Any, Final, TypeAlias, TypeVar

from shardforge.errors import unsupported
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql import pgdata
from shardforge.sql.bind import tree
from shardforge.sql.bind.expressions.derivation import Derivation
from shardforge.sql.bind.expressions.nondeterministic import Change, change_of
from shardforge.sql.bind.scope import Shared
from shardforge.sql.bind.tree import Expression
from shardforge.sql.bind.walk import ENDS, branches, nodes
from shardforge.sql.catalog.collations import order_of
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Table
from shardforge.sql.types import oids
from shardforge.sql.types.collation.orders import case_locale
from shardforge.sql.types.collation.values import key_type

T = TypeVar("T")
Keying: TypeAlias = Callable[[Expression], Expression]

COLLATION_FOR: Final = 3162
"""pg_collation_for("any"), which is given the answer."""
_SIGNS: Final = ("lt", "le", "gt", "ge")
_COMPARED: Final = ("text_{}", "bpchar{}", "name{}", "name{}text", "text{}name", "citext_{}", "jsonb_{}")
_THREE_WAY: Final = ("bttextcmp", "bpcharcmp", "btnamecmp", "btnametextcmp", "bttextnamecmp", "citext_cmp", "jsonb_cmp")
_OF_PARTS: Final = (*(f"{kind}_{sign}" for kind in ("array", "record") for sign in _SIGNS), "btarraycmp", "btrecordcmp")
_OF_KEYS: Final = {
    **{form.format(sign): f"bytea{sign}" for form in _COMPARED for sign in _SIGNS},
    **dict.fromkeys(_THREE_WAY, "byteacmp"),
    **dict.fromkeys((*_OF_PARTS, "width_bucket_array"), ""),
}
"""The functions that compare texts, each with the one that does the same for their keys; "": it takes keys too."""
_EXTREMES: Final = frozenset(
    f"{kind}_{end}" for kind in ("text", "bpchar", "citext", "array", "record") for end in ("larger", "smaller")
)
_CASES: Final = ("lower", "upper", "initcap", "casefold")
_BYTEA_EQUAL: Final = 1948
_DECIDING: Final = frozenset(
    (tree.Call, tree.SortKey, tree.RowCompare, tree.ScalarArrayOp, tree.MinMax, tree.AggregateCall)
)
_CHANGES: Final = frozenset((tree.Insert, tree.Update, tree.Delete))
_DEFINITIONS: Final = frozenset(("generated", "checks", "index_expressions", "index_predicates"))
"""The fields of a change that hold stored expressions of its table."""


def ordered(bound: T, shared: Shared, table: Table | None = None) -> T:
    """Rewrite a bound tree so that texts sort by their collations. `table`: it is a definition of that table.

    Raises: 42P21, 42P22, 0A000.
    """
    default = _default_order(shared, table)
    if not shared.by_language and not default:
        return bound
    texts = Derivation(nodes(bound), shared, default)
    made: Any = _Ordering(texts, shared).apply(bound)
    if type(made) is tree.Query:
        found = ((column, texts.of_output(column)) for column in made.outputs)
        made = replace(made, outputs=tuple(one if name == "" else replace(one, collation=name) for one, name in found))
    return made  # type: ignore[no-any-return]  # a tree of the same kind


def _default_order(shared: Shared, table: Table | None) -> str | None:
    """A table's own, also while it is being made and has no index yet. What only stands in for a table has none."""
    if table is not None and (table.storage_id or table.indexes):
        return table.text_order
    if shared.catalog is None:  # stored text is also read without one
        return ""
    return shared.catalog.database.text_order


class _Ordering:
    """The rewrite of one tree."""

    def __init__(self, texts: Derivation, shared: Shared) -> None:
        self._texts = texts
        self._shared = shared
        self._made: dict[int, Any] = {}
        """By the id() of nodes, so that one which stands in two places is still one afterwards."""

    def apply(self, value: Any) -> Any:
        """Rewrite any part of the tree to use sort keys where order decides."""
        kind: Any = type(value)
        if kind is tuple:
            items = tuple([item if type(item) in ENDS else self.apply(item) for item in each(value)])
            return items if any(map(is_not, items, value)) else value
        if kind is dict:
            return {name: self.apply(item) for name, item in value.items()}
        if kind is tree.Collated:
            return self.apply(value.arg)
        names = branches(kind)
        if not names:
            return value
        if id(value) not in self._made:
            self._made[id(value)] = self._node(value, names)
        return self._made[id(value)]

    def _node(self, node: Any, names: Sequence[str]) -> Any:
        yield_point()
        change = None
        if self._shared.by_language:
            self._texts.check_conflicts(node)
            change = change_of(node, self._texts.nondeterministic, self._shared.new_column)
        if change is None and type(node) in _DECIDING:
            change = self._change(node)
        updates = {}
        for name in names:
            if before := getattr(node, name):
                is_stored = name in _DEFINITIONS and type(node) in _CHANGES
                after = (self._of_table(node.table) if is_stored else self).apply(before)
                if after is not before:
                    updates[name] = after
        made = replace(node, **updates) if updates else node
        return made if change is None else change(made)

    def _of_table(self, table: Table) -> _Ordering:
        return _Ordering(Derivation((), self._shared, _default_order(self._shared, table)), self._shared)

    def _keying(self, *values: Expression) -> Keying | None:
        """What makes the keys of values that are compared with each other; None if they need none."""
        fields: tuple[str, ...] = ()
        if key_type(values[0].type) in (oids.RECORD, oids.RECORD_ARRAY):
            fields = self._texts.field_orders(values)
        order = next(filter(None, fields), "") if fields else self._texts.order(values)
        return (lambda value: tree.CollationKey(value, order, key_type(value.type), fields=fields)) if order else None

    def _change(self, node: Any) -> Change | None:
        """The rewrite of a node whose result depends on an order. It is given the node with its parts rewritten."""
        match node:
            case tree.Call():
                return self._call(node)
            case tree.SortKey(expression=value) if key := self._keying(value):
                return lambda made: replace(made, expression=key(made.expression))
            case tree.RowCompare(left=lefts, right=rights, procs=procs):
                pairs = zip(lefts, rights, procs, strict=True)
                keys = [self._keying(a, b) if _source(less) in _OF_KEYS else None for a, b, (less, _) in pairs]
                return (lambda made: _rows_compared(made, keys)) if any(keys) else None
            case tree.ScalarArrayOp(proc=proc, left=left, array=array) if _source(proc) in _OF_KEYS:
                if both := self._keying(left, array):
                    return lambda op: replace(op, proc=_of_keys(proc).oid, left=both(op.left), array=both(op.array))
            case tree.MinMax(args=args) if order := self._picking(args):
                return lambda made: replace(made, order=order)
            case tree.AggregateCall():
                return self._aggregate(node)
        return None

    def _call(self, call: tree.Call) -> Change | None:
        texts, args = self._texts, call.args
        if call.proc >= FIRST_USER_OID:
            name = texts.of_arguments(args)
            return (lambda made: replace(made, collation=name)) if name else None
        if call.proc == COLLATION_FOR:
            answer = tree.Const(texts.name_of(args[0]), oids.TEXT)
            return lambda made: replace(made, args=(answer,))
        source = _source(call.proc)
        if source in _OF_KEYS and (key := self._keying(*args)):
            row = _of_keys(call.proc)
            return lambda made: replace(made, proc=row.oid, name=row.proname, args=tuple(map(key, made.args)))
        order = ""
        if source in _EXTREMES or source.startswith("array_sort"):
            order = self._picking(args)
        elif source in _CASES and texts.default is not None:
            order = case_locale(order_of(texts.of_arguments(args), texts.default))
        return (lambda made: tree.CollatedCall(made.name, made.args, order, made.type)) if order else None

    def _picking(self, values: Sequence[Expression]) -> str:
        """The one order by which some of the values are picked. Raises: 0A000."""
        is_row = key_type(values[0].type) in (oids.RECORD, oids.RECORD_ARRAY)
        orders = set(self._texts.field_orders(values)) if is_row else set()
        if len(orders) > 1:
            raise unsupported("picking among rows whose fields have different collations", hint="Use ORDER BY.")
        return orders.pop() if orders else self._texts.order(values)

    def _aggregate(self, call: tree.AggregateCall) -> Change | None:
        if call.name in ("min", "max") and call.proc < FIRST_USER_OID:
            order = self._picking(call.args)
            return (lambda made: replace(made, order=order)) if order else None
        if call.name == "mode" and self._texts.nondeterministic(call.args):
            raise unsupported("mode of texts with a nondeterministic collation")
        if call.direct_args and pgdata.aggregates()[call.proc].aggkind == "h":
            keys = [self._keying(arg) for arg in call.args]
            return lambda made: replace(made, direct_args=_keyed(made.direct_args, keys))
        if call.distinct and call.name != "count" and any(keys := [self._keying(arg) for arg in call.args]):
            return lambda made: _in_order(made, keys)
        return None


@cache
def _source(proc: int) -> str:
    row = pgdata.proc_by_oid(proc)
    return "" if row is None else row.prosrc


def _of_keys(proc: int) -> pgdata.ProcRow:
    name = _OF_KEYS[_source(proc)]
    row = pgdata.procs_named(name)[0] if name else pgdata.proc_by_oid(proc)
    assert row is not None, "PostgreSQL has it"
    return row


def _keyed(values: Sequence[Expression], keys: Sequence[Keying | None]) -> tuple[Expression, ...]:
    return tuple(value if key is None else key(value) for value, key in zip(values, keys, strict=True))


def _in_order(call: tree.AggregateCall, keys: Sequence[Keying | None]) -> tree.AggregateCall:
    """An aggregate with DISTINCT takes its arguments in their order."""
    more = (tree.SortKey(key, descending=False, nulls_first=False) for key in _keyed(call.args, keys))
    return replace(call, order_by=(*call.order_by, *more))


def _rows_compared(compared: tree.RowCompare, keys: Sequence[Keying | None]) -> tree.RowCompare:
    procs = tuple(
        (_of_keys(less).oid, _BYTEA_EQUAL) if key is not None and _OF_KEYS[_source(less)] else (less, equal)
        for (less, equal), key in zip(compared.procs, keys, strict=True)
    )
    return replace(compared, left=_keyed(compared.left, keys), right=_keyed(compared.right, keys), procs=procs)
