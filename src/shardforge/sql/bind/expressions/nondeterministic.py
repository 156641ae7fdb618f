"""Rewrites expressions for nondeterministic collations, under which different strings can be equal. PURE.

For example, 'a' equals 'A' under a case-insensitive collation. So wherever equality matters, as in `=`, GROUP BY and
DISTINCT, strings are replaced by their sort keys, including inside arrays and rows. Equal strings have identical keys.
Substring and pattern searches are rejected as in PostgreSQL 15, except for LIKE. A node that does not test equality is
left unchanged, and needs no collation.

The collation pass (`collation.ordered`) calls `change_of` for each node. An *order* (`Order`) identifies how strings
are compared, and "" means bytewise.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import cache, partial
from typing import Any, Final

from shardforge.errors import QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId, Expression, keyed
from shardforge.sql.types import oids
from shardforge.sql.types.collation.values import BYTEA_ARRAY, Order, key_type

_ANY_VALUE: Final = 6291  # the pg_proc oid of any_value
_COMPARISON_PATTERNS: Final = ("text{}", "bpchar{}", "name{}", "name{}text", "text{}name")
_KEY_ACCEPTING: Final = (
    *(f"{kind}_{sign}" for kind in ("array", "record") for sign in ("eq", "ne")),
    *("arraycontained", "arraycontains", "arrayoverlap", "array_position", "array_position_start", "array_positions"),
    *("hashtext", "hashtextextended", "hashbpchar", "hashbpcharextended"),
    *("hash_array", "hash_array_extended", "hash_record", "hash_record_extended"),
)
_KEY_EQUIVALENTS: Final = {
    **{form.format(sign): f"bytea{sign}" for form in _COMPARISON_PATTERNS for sign in ("eq", "ne")},
    **dict.fromkeys(_KEY_ACCEPTING, ""),
}
"""Maps each function that depends on equality to its equivalent on sort keys; "" if it accepts keys itself."""
_LIKE, _NOT_LIKE = ("textlike", "namelike"), ("textnlike", "namenlike")
_SPLITS: Final = ("text_to_array", "text_to_array_null", "text_to_table", "text_to_table_null")
_REFUSED: Final = {
    **dict.fromkeys(("texticlike", "texticnlike", "nameiclike", "nameicnlike"), "ILIKE"),
    **dict.fromkeys(("textpos", "replace_text", "split_part", "text_starts_with", *_SPLITS), "substring searches"),
}
"""The operations that are rejected here as in PostgreSQL, by the prosrc of their functions."""
_REGEX_PREFIXES: Final = ("textregex", "texticregex", "nameregex", "nameicregex", "regexp_")

type Equality = Callable[[Iterable[Expression]], Order]
"""Returns the order whose sort keys define equality for the given values; "" if equality is bytewise."""
type Change = Callable[[Any], Any]


@cache
def source_of(proc: int) -> str:
    """The prosrc of a built-in function; "" for a user-defined one."""
    row = pgdata.proc_by_oid(proc)
    return "" if row is None else row.prosrc


def change_of(node: Any, equality: Equality, new_column: Callable[[], ColumnId]) -> Change | None:
    """The rewrite of a node whose result depends on equality; None if it needs none. Raises: 0A000."""
    match node:
        case tree.Call():
            return _call(node, equality)
        case tree.ScalarArrayOp():
            return _scalar_array_op(node, equality)
        case tree.DistinctTest(proc=proc, left=left, right=right) if source_of(proc) in _KEY_EQUIVALENTS:
            if order := equality((left, right)):
                return partial(_test_by_keys, order=order)
        case tree.NullIf(proc=proc, left=left, right=right) if source_of(proc) in _KEY_EQUIVALENTS:
            if order := equality((left, right)):
                return lambda made: _collated("nullif", (made.left, made.right), order, made.type)
        case tree.Window(partition_by=parts) if orders := _orders(parts, equality):
            return lambda window: replace(window, partition_by=_each(window.partition_by, orders))
        case tree.Aggregate(keys=keys) if orders := _orders([value for _, value in keys], equality):
            return lambda aggregate: _grouped(aggregate, orders, new_column)
        case tree.AggregateCall(distinct=True, name="count", args=args) if orders := _orders(args, equality):
            return lambda call: replace(call, args=_each(call.args, orders))
        case tree.Distinct():
            return _distinct(node, equality)
        case tree.SetOperation(op="union", all=True):
            return None
        case tree.SetOperation() | tree.Cte(recursive=(_, _, False)):
            if orders := _orders(map(tree.ColumnRef, node.columns, node.types), equality):
                return lambda made: replace(made, orders=orders)
    return None


def _orders(values: Iterable[Expression], equality: Equality) -> tuple[Order, ...]:
    """The order for each value separately. Empty if bytewise equality suffices for all."""
    found = tuple(equality((value,)) for value in values)
    return found if any(found) else ()


def _each(values: Sequence[Expression], orders: Sequence[Order]) -> tuple[Expression, ...]:
    return tuple(map(keyed, values, orders))


def _of_keys(proc: int) -> pgdata.ProcRow:
    name = _KEY_EQUIVALENTS[source_of(proc)]
    row = pgdata.procs_named(name)[0] if name else pgdata.proc_by_oid(proc)
    assert row is not None, "PostgreSQL has it"
    return row


def _collated(name: str, args: tuple[Expression, ...], order: Order, result: int) -> tree.CollatedCall:
    return tree.CollatedCall(name, args, order, result, strict=name == "like")


def _call(call: tree.Call, equality: Equality) -> Change | None:
    source = source_of(call.proc)
    if source in _KEY_EQUIVALENTS:
        order, row = equality(call.args), _of_keys(call.proc)
        orders = [order if key_type(arg.type) else "" for arg in call.args]
        return (lambda c: replace(c, proc=row.oid, name=row.proname, args=_each(c.args, orders))) if order else None
    if source in ("array_remove", "array_replace"):
        order = equality(call.args)
        return (lambda made: _collated(source, made.args, order, made.type)) if order else None
    if source in _SPLITS and isinstance(call.args[1], tree.Const) and call.args[1].value is None:
        return _character_split(call, equality)
    if source in _LIKE or source in _NOT_LIKE:
        order = equality(call.args)
        return partial(_like, order=order, negated=source in _NOT_LIKE) if order else None
    _check_allowed(source, call.args, equality)
    return None


def _check_allowed(source: str, args: Iterable[Expression], equality: Equality) -> None:
    refused = "regular expressions" if source.startswith(_REGEX_PREFIXES) else _REFUSED.get(source)
    if refused and equality(args):
        raise QueryError(f"nondeterministic collations are not supported for {refused}", "0A000")


def _like(call: tree.Call, order: Order, *, negated: bool) -> Expression:
    like = _collated("like", call.args, order, oids.BOOL)
    return tree.BoolOp("not", (like,)) if negated else like


def _character_split(call: tree.Call, equality: Equality) -> Change | None:
    """Rewrite `string_to_array(text, NULL, null_string)`, which splits a string into its characters.

    That needs no substring search, only a comparison of each character with `null_string`.
    """
    order = equality(call.args) if call.args[2:] else ""
    if not order:
        return None
    if call.retset:
        raise unsupported(f"{call.name} with a null string under a nondeterministic collation")
    null = tree.Const(None, oids.TEXT)
    return lambda made: _collated(
        "array_replace", (replace(made, args=(*made.args[:2], null)), made.args[2], null), order, made.type
    )


def _scalar_array_op(op: tree.ScalarArrayOp, equality: Equality) -> Change | None:
    source, values = source_of(op.proc), (op.left, op.array)
    if source in _KEY_EQUIVALENTS:
        order = equality(values)
        return partial(_list_by_keys, order=order) if order else None
    if (source in _LIKE or source in _NOT_LIKE) and equality(values):
        raise QueryError("nondeterministic collations are not supported for LIKE", "0A000")
    _check_allowed(source, values, equality)
    return None


def _list_by_keys(op: tree.ScalarArrayOp, order: Order) -> tree.ScalarArrayOp:
    """Compute the sort keys of a list element by element, so that each constant remains a separate constant."""
    left, array = keyed(op.left, order), op.array
    if left.type == oids.BYTEA and isinstance(array, tree.ArrayExpr) and not array.nested:
        array = replace(array, elements=tuple(keyed(one, order) for one in array.elements), type=BYTEA_ARRAY)
    else:
        array = keyed(array, order)
    return replace(op, proc=_of_keys(op.proc).oid, left=left, array=array)


def _test_by_keys(test: tree.DistinctTest, order: Order) -> tree.DistinctTest:
    return replace(test, proc=_of_keys(test.proc).oid, left=keyed(test.left, order), right=keyed(test.right, order))


def _grouped(aggregate: tree.Aggregate, orders: Sequence[Order], new_column: Callable[[], ColumnId]) -> tree.Relation:
    """Group by sort keys. Any value in a group could represent it, and the first one is returned."""
    keys, firsts = [], []
    outputs: list[tuple[ColumnId, Expression]] = []
    for (column, value), order in zip(aggregate.keys, orders, strict=True):
        if not order:
            keys.append((column, value))
            outputs.append((column, tree.ColumnRef(column, value.type, value.typmod)))
            continue
        key, key_column = keyed(value, order), new_column()
        first = column if aggregate.sets is None else new_column()
        keys.append((key_column, key))
        firsts.append((first, tree.AggregateCall(_ANY_VALUE, "any_value", (value,), value.type, typmod=value.typmod)))
        in_set = tree.NullTest(tree.ColumnRef(key_column, key.type), negated=True)
        when = in_set, tree.ColumnRef(first, value.type, value.typmod)
        outputs.append((column, tree.Case((when,), None, value.type, value.typmod)))
    grouped = replace(aggregate, keys=tuple(keys), calls=(*aggregate.calls, *firsts))
    if aggregate.sets is None:
        return grouped
    # A grouping set that omits the key returns NULL for it.
    outputs += [(column, tree.ColumnRef(column, call.type, call.typmod)) for column, call in aggregate.calls]
    outputs += [(column, tree.ColumnRef(column, oids.INT4)) for column, _ in aggregate.grouping]
    return tree.Project(grouped, tuple(outputs))


def _distinct(distinct: tree.Distinct, equality: Equality) -> Change | None:
    columns = distinct.on or tuple(_columns(distinct.input))
    orders = _orders(columns, equality)
    return (lambda made: replace(made, on=_each(made.on or columns, orders))) if orders else None


def _columns(relation: Any) -> Iterator[Expression]:
    """The columns of the input of a DISTINCT."""
    match relation:
        case tree.Project(outputs=outputs) | tree.ProjectSet(outputs=outputs):
            yield from (tree.ColumnRef(column, text.type, text.typmod) for column, text in outputs)
        case tree.SetOperation(columns=columns, types=types):
            yield from map(tree.ColumnRef, columns, types)
        case tree.Filter(input=below) | tree.Sort(input=below) | tree.Limit(input=below) | tree.Distinct(input=below):
            yield from _columns(below)
        case _:
            raise unsupported("DISTINCT on this kind of input in a statement that uses a language collation")
