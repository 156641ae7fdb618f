"""Inserts a `CollationKey` wherever a bound tree depends on the sort order of strings. PURE.

The binder initially assumes that strings sort bytewise. If the database or any string in the statement has another
collation, `ordered` then rewrites the whole tree: for example, `a < b` becomes a bytea comparison of the sort keys of
`a` and `b`. A sort key is a value whose native order matches that of its string under the collation. The planner and
executor compare the keys, and are unaware of collations.

The rewrite has two steps. `Derivation` finds the collation of each expression. `_Ordering` then wraps the operands of
comparisons and sorts in keys, and switches to the functions that compare keys. An *order* (`Order`) is a string that
identifies how strings are compared, and "" means bytewise.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from operator import is_not
from typing import Any, Final

from shardforge.errors import unsupported
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql import pgdata
from shardforge.sql.bind import tree
from shardforge.sql.bind.expressions.derivation import Derivation
from shardforge.sql.bind.expressions.nondeterministic import Change, change_of, source_of
from shardforge.sql.bind.scope import Shared
from shardforge.sql.bind.tree import Expression, keyed
from shardforge.sql.bind.tree.sqljson import JsonColumn, JsonQuery, JsonRows
from shardforge.sql.bind.walk import ENDS, branches, nodes, replaced
from shardforge.sql.catalog.collations import order_of
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Table
from shardforge.sql.catalog.sharing.semantics import UNICODE_LETTERS, Letters
from shardforge.sql.pgdata import ctypes
from shardforge.sql.types import oids
from shardforge.sql.types.collation.icu import has_dotless_i
from shardforge.sql.types.collation.orders import case_locale
from shardforge.sql.types.collation.values import Order
from shardforge.sql.types.json.jsonpath import JsonPath

COLLATION_FOR: Final = 3162
"""pg_collation_for("any"), whose result is computed at bind time."""
_SIGNS: Final = ("lt", "le", "gt", "ge")
_COMPARISON_PATTERNS: Final = ("text_{}", "bpchar{}", "name{}", "name{}text", "text{}name", "citext_{}", "jsonb_{}")
_THREE_WAY: Final = ("bttextcmp", "bpcharcmp", "btnamecmp", "btnametextcmp", "bttextnamecmp", "citext_cmp", "jsonb_cmp")
_OF_PARTS: Final = (*(f"{kind}_{sign}" for kind in ("array", "record") for sign in _SIGNS), "btarraycmp", "btrecordcmp")
_KEY_EQUIVALENTS: Final = {
    **{form.format(sign): f"bytea{sign}" for form in _COMPARISON_PATTERNS for sign in _SIGNS},
    **dict.fromkeys(_THREE_WAY, "byteacmp"),
    **dict.fromkeys((*_OF_PARTS, "width_bucket_array"), ""),
}
"""Maps each string comparison function to its equivalent on sort keys; "" if it accepts keys itself."""
_MIN_MAX_FUNCTIONS: Final = frozenset(
    f"{kind}_{end}" for kind in ("text", "bpchar", "citext", "array", "record") for end in ("larger", "smaller")
)
_CASE_FUNCTIONS: Final = ("lower", "upper", "initcap", "casefold")
_BYTEA_EQUAL: Final = 1948  # the pg_proc oid of byteaeq
_ORDER_DEPENDENT_NODES: Final = frozenset(
    (tree.Call, tree.SortKey, tree.RowCompare, tree.ScalarArrayOp, tree.ArrayTest, tree.MinMax, tree.AggregateCall)
)
_DML_NODES: Final = frozenset((tree.Insert, tree.Update, tree.Delete))
_STORED_EXPRESSION_FIELDS: Final = frozenset(("generated", "checks", "index_expressions", "index_predicates"))
"""The fields of a DML node that hold its table's stored expressions."""


def ordered[T](bound: T, shared: Shared, table: Table | None = None) -> T:
    """Rewrite a bound tree so that strings sort by their collations.

    Pass `table` if the tree is a stored expression of that table. Raises: 42P21, 42P22, 0A000.
    """
    collations = derivation(bound, shared, table)
    if collations is None:
        return bound
    rewritten: Any = _Ordering(collations, shared).apply(bound)
    if type(rewritten) is tree.Query:
        rewritten = replace(rewritten, outputs=_annotate_collations(rewritten.outputs, collations))
    elif isinstance(rewritten, tree.Change) and rewritten.returning:
        rewritten = replace(rewritten, returning=_annotate_collations(rewritten.returning, collations))
    return rewritten  # type: ignore[no-any-return]  # a tree of the same kind


def ordered_around(value: Expression, shared: Shared, wrap: Callable[[Expression], Expression]) -> Expression:
    """Like `ordered(wrap(value))`, but skips `value`, which is already rewritten and has lost its COLLATE clauses."""
    inner = tree.Param(0, value.type, value.typmod)
    made: Expression = replaced(ordered(wrap(inner), shared), {id(inner): value})
    return made


def derivation(bound: object, shared: Shared, table: Table | None = None) -> Derivation | None:
    """Derive the collations in a bound tree. None if all strings sort bytewise and use default character classes."""
    default, letters = _defaults(shared, table)
    if not (shared.by_language or shared.classifies or default) and letters == UNICODE_LETTERS:
        return None
    return Derivation(nodes(bound), shared, default, letters, stored=table is not None)


def _annotate_collations(columns: Sequence[tree.OutputColumn], texts: Derivation) -> tuple[tree.OutputColumn, ...]:
    """The result columns, annotated with their collations."""
    found = ((one, texts.of_output(one), texts.of_fields(tree.ColumnRef(one.column, one.type))) for one in columns)
    return tuple(
        replace(one, collation=name, field_collations=fields) if name != "" or fields else one
        for one, name, fields in found
    )


def _defaults(shared: Shared, table: Table | None) -> tuple[str | None, Letters]:
    """The default sort order and character classes: those of `table`, or else those of the database.

    A table that has no storage and no index is only a placeholder, and uses the database's.
    """
    if table is not None and (table.storage_id or table.indexes):
        return table.text_order, table.letters
    if shared.catalog is None:  # stored text can be bound without a catalog
        return "", UNICODE_LETTERS
    return shared.catalog.database.text_order, shared.catalog.database.letters


class _Ordering:
    """Rewrites one tree to compare sort keys."""

    def __init__(self, collations: Derivation, shared: Shared) -> None:
        self._derivation = collations
        self._shared = shared
        self._made: dict[int, Any] = {}
        """Rewritten nodes by the id() of the original, so that a shared node remains shared."""

    def apply(self, value: Any) -> Any:
        """Rewrite a subtree to use sort keys wherever order matters."""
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
            self._derivation.check_conflicts(node)
            change = change_of(node, self._derivation.equality, self._shared.new_column)
        if change is None and type(node) in _ORDER_DEPENDENT_NODES:
            change = self._change(node)
        if change is None and self._derivation.letters.ascii_collation:
            change = _with_ascii_path(node)
        updates = {}
        for name in names:
            if before := getattr(node, name):
                is_stored = name in _STORED_EXPRESSION_FIELDS and type(node) in _DML_NODES
                after = (self._for_table(node.table) if is_stored else self).apply(before)
                if after is not before:
                    updates[name] = after
        rewritten = replace(node, **updates) if updates else node
        return rewritten if change is None else change(rewritten)

    def _for_table(self, table: Table) -> _Ordering:
        return _Ordering(Derivation((), self._shared, *_defaults(self._shared, table), stored=True), self._shared)

    def _change(self, node: Any) -> Change | None:
        """The rewrite for an order-dependent node, or None. It is applied after the node's children are rewritten."""
        order_for = self._derivation.order
        match node:
            case tree.Call():
                return self._call(node)
            case tree.SortKey(expression=value) if order := order_for((value,)):
                return lambda made: replace(made, expression=keyed(made.expression, order))
            case tree.RowCompare(left=lefts, right=rights, procs=procs):
                pairs = zip(lefts, rights, procs, strict=True)
                orders = [order_for((a, b)) if source_of(less) in _KEY_EQUIVALENTS else "" for a, b, (less, _) in pairs]
                return (lambda made: _rewrite_row_compare(made, orders)) if any(orders) else None
            case tree.ScalarArrayOp(proc=proc, left=left, array=array) if source_of(proc) in _KEY_EQUIVALENTS:
                if order := order_for((left, array)):
                    return lambda op: replace(
                        op, proc=_key_equivalent(proc).oid, left=keyed(op.left, order), array=keyed(op.array, order)
                    )
            case tree.ScalarArrayOp(proc=proc, left=left, array=array):
                return self._variant(proc, (left, array))
            case tree.ArrayTest(left=left, array=array) if name := self._derivation.of_arguments((left, array)):
                return lambda made: replace(made, test=replace(made.test, collation=name))
            case tree.MinMax(args=args) if order := order_for(args):
                return lambda made: replace(made, order=order)
            case tree.AggregateCall():
                return self._aggregate(node)
        return None

    def _call(self, call: tree.Call) -> Change | None:
        collations, args = self._derivation, call.args
        if call.proc >= FIRST_USER_OID:
            name = collations.of_arguments(args)
            fields = [collations.of_fields(arg) if arg.type == oids.RECORD else () for arg in args]
            if not name and not any(fields):
                return None
            return lambda made: replace(made, collation=name, args=tuple(map(_with_collations, made.args, fields)))
        if call.proc == COLLATION_FOR:
            name_const = tree.Const(collations.name_of(args[0]), oids.TEXT)
            return lambda made: replace(made, args=(name_const,))
        source = source_of(call.proc)
        if source in _KEY_EQUIVALENTS and (compared := collations.order(args)):
            row = _key_equivalent(call.proc)
            return lambda c: replace(c, proc=row.oid, name=row.proname, args=tuple(keyed(a, compared) for a in c.args))
        if variant := self._variant(call.proc, args):
            return variant
        order: Order = ""
        if source in _MIN_MAX_FUNCTIONS or source.startswith("array_sort"):
            order = collations.order(args)
        elif source in _CASE_FUNCTIONS:
            order = self._case_locale(args)
        return (lambda made: tree.CollatedCall(made.name, made.args, order, made.type)) if order else None

    def _variant(self, proc: int, args: Sequence[Expression]) -> Change | None:
        """The rewrite that selects a function's variant for the character classes of the arguments' collation."""
        collations, source = self._derivation, source_of(proc)
        if not ctypes.classifies(proc, source):
            if not (collations.letters.ascii_ctype and _follows_ctype(proc)):
                return None
            return lambda made: replace(made, proc=ctypes.with_ctype(proc, ctypes.ASCII))
        if collations.is_ascii(args):
            return lambda made: replace(made, proc=ctypes.with_ctype(proc, ctypes.ASCII))
        follows_locale = collations.knows_ctypes or not collations.stored
        if follows_locale and ctypes.ILIKE.fullmatch(source) and has_dotless_i(self._case_locale(args)):
            return lambda made: replace(made, proc=ctypes.with_ctype(proc, ctypes.TURKISH))
        return None

    def _case_locale(self, args: Sequence[Expression]) -> str:
        texts = self._derivation
        return "" if texts.default is None else case_locale(order_of(texts.of_arguments(args), texts.default))

    def _aggregate(self, call: tree.AggregateCall) -> Change | None:
        if call.name in ("min", "max") and call.proc < FIRST_USER_OID:
            order = self._derivation.order(call.args)
            return (lambda made: replace(made, order=order)) if order else None
        if call.direct_args and pgdata.aggregates()[call.proc].aggkind == "h":
            pair_orders = [self._derivation.order(pair) for pair in zip(call.direct_args, call.args, strict=True)]
            return lambda made: _rewrite_hypothetical(made, pair_orders)
        if not call.distinct or call.name == "count":
            return None
        orders = tuple(self._derivation.order((arg,)) for arg in call.args)
        return (lambda made: replace(made, orders=orders)) if any(orders) else None


def _with_ascii_path(node: Any) -> Change | None:
    """The rewrite that makes a jsonpath's like_regex use ASCII character classes, or None. Raises: 0A000.

    It is needed if the default collation has ASCII character classes, because like_regex always uses the default
    collation.
    """
    match node:
        case JsonQuery() | JsonRows() | JsonColumn() if node.path is not None:
            return lambda made: replace(made, path=_ascii_path(made.path))
        case tree.Call(proc=proc) if source_of(proc).startswith("jsonb_path_"):
            return lambda made: replace(made, args=(made.args[0], _ascii_path(made.args[1]), *made.args[2:]))
        case tree.ScalarArrayOp(proc=proc) if source_of(proc).startswith("jsonb_path_"):
            hint = "Test each path by itself, for example in EXISTS over unnest."
            raise unsupported(
                "ANY or ALL over jsonpath in a database with the character classes of locale C", hint=hint
            )
    return None


def _ascii_path(path: Expression) -> Expression:
    if isinstance(path, tree.Const) and isinstance(path.value, JsonPath):
        return replace(path, value=replace(path.value, is_ascii=True))
    return tree.CollatedCall("ascii_path", (path,), "", oids.JSONPATH)


def _follows_ctype(proc: int) -> bool:
    """Whether a function follows LC_CTYPE instead of a collation. Raises: 0A000 if it has no ASCII variant."""
    row = pgdata.proc_by_oid(proc)
    if row is not None and row.proname in ctypes.INSPECTING_WORDS:
        raise unsupported(f"{row.proname} in a database with LC_CTYPE C", hint="Use to_tsvector.")
    return row is not None and ctypes.FINDING_WORDS.fullmatch(row.proname) is not None


def _key_equivalent(proc: int) -> pgdata.ProcRow:
    name = _KEY_EQUIVALENTS[source_of(proc)]
    row = pgdata.procs_named(name)[0] if name else pgdata.proc_by_oid(proc)
    assert row is not None, "PostgreSQL has it"
    return row


def _with_collations(value: Expression, fields: tuple[str, ...]) -> Expression:
    """Attach the field collations to a `record` argument of a routine, since its type does not carry them."""
    if not fields:
        return value
    return tree.CollatedCall("collated_row", (value, tree.Const(fields, oids.INTERNAL)), "", oids.RECORD)


def _rewrite_hypothetical(call: tree.AggregateCall, orders: Sequence[Order]) -> tree.AggregateCall:
    """Rewrite a hypothetical-set aggregate so that each direct argument and its sort column use the same order."""
    columns = map(keyed, call.args, orders)
    keys = tuple(replace(key, expression=column) for key, column in zip(call.order_by, columns, strict=True))
    return replace(call, direct_args=tuple(map(keyed, call.direct_args, orders)), order_by=keys)


def _rewrite_row_compare(compared: tree.RowCompare, orders: Sequence[Order]) -> tree.RowCompare:
    procs = tuple(
        (_key_equivalent(less).oid, _BYTEA_EQUAL) if order and _KEY_EQUIVALENTS[source_of(less)] else (less, equal)
        for (less, equal), order in zip(compared.procs, orders, strict=True)
    )
    left, right = tuple(map(keyed, compared.left, orders)), tuple(map(keyed, compared.right, orders))
    return replace(compared, left=left, right=right, procs=procs)
