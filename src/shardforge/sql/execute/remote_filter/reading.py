"""Compiles an encoded remote filter into a predicate over stored rows, on the node that holds them.

A remote filter is a scan condition that the reading node pushes down, as a flat list of expression nodes called
*terms*. The bytes are not trusted. A term can reference only earlier terms, every function must be listed in
`pushable`, and both the depth and the work per row are bounded. The terms are converted back to an expression tree,
which is compiled like any other condition.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from types import SimpleNamespace
from typing import Any, Final

from shardforge.encoding.colocated_indexes import colocated_index
from shardforge.errors import DatabaseError, NetworkError
from shardforge.scheduler import fast_paths
from shardforge.shard.calls.reads import Sieve
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.keyspace import onward_function, owner_function
from shardforge.sql.execute.expressions import compile_condition
from shardforge.sql.execute.remote_filter import terms
from shardforge.sql.execute.remote_filter.pushable import is_pushable
from shardforge.sql.execute.remote_filter.terms import DEPTH_MAX, WEIGHT_MAX, RemoteFilter, Term, TermIndex
from shardforge.sql.pgdata import proc_by_oid
from shardforge.sql.types.collation.values import key_type
from shardforge.storage.rows.rowcodec import RowCodec
from shardforge.storage.version_scan import Interleaved

FILTER_CACHE_SIZE: Final = 64
"""The size of the cache of compiled filters. A scan sends the same filter with its request for each page."""

Passes = Callable[[bytes, bytes], bool]


@lru_cache(maxsize=FILTER_CACHE_SIZE)
def read_remote_filter(data: bytes) -> Passes:
    """Return a predicate over (key, stored value). It accepts a row on which the condition raises an error.

    Raises NetworkError (08P01) if the bytes are not a valid remote filter.
    """
    remote_filter = terms.decode(data)
    try:
        passes, owner = _passes(remote_filter), remote_filter.owner
        if owner is None:
            return passes
        place = owner.number, owner.index, owner.shard_oids
        return Sieve(passes, Interleaved(onward_function(*place), colocated_index(*place)))
    except DatabaseError as error:
        raise NetworkError(f"a remote filter cannot be used: {error}") from error
    except Exception as error:  # any other defect, most likely mismatched types
        raise NetworkError(f"a remote filter is malformed: {error!r}") from error


def _passes(remote_filter: RemoteFilter) -> Passes:
    owner = remote_filter.owner
    owns = None if owner is None else owner_function(owner.number, owner.index, owner.shard_oids)
    if not remote_filter.terms:
        return lambda key, value: owns is None or owns(key)
    layouts, picks = remote_filter.layouts, remote_filter.picks
    if not layouts or not all(0 <= pick < len(layouts[-1]) for pick in picks):
        raise NetworkError("a remote filter reads columns that its table does not have")
    attnums = [attnum for attnum, _ in remote_filter.missing_columns]
    missing = dict(zip(attnums, _row(remote_filter.missing_columns, remote_filter.missing), strict=True))
    decode = RowCodec(layouts, missing).decoder(picks)
    columns = [tree.ColumnRef(ColumnId(number), layouts[-1][pick][1]) for number, pick in enumerate(picks)]
    values = _row(list(enumerate(remote_filter.value_types)), remote_filter.values)
    constants = [tree.Const(value, oid) for value, oid in zip(values, remote_filter.value_types, strict=True)]
    condition = _Conditions(remote_filter.terms, columns, constants).last()
    test = compile_condition(condition, {ColumnId(number): number for number in range(len(picks))})

    def passes(key: bytes, value: bytes) -> bool:
        if owns is not None and not owns(key):
            return False
        try:
            return bool(test(decode(value), _CONTEXT))
        except Exception as error:  # noqa: BLE001 - the reader reevaluates the row, and reports the error itself
            fast_paths.failures.note(error)
            return True

    return passes


def _row(columns: Sequence[tuple[int, int]], data: bytes) -> tuple[Any, ...]:
    return RowCodec([columns]).decode(data) if columns else ()


_CONTEXT: Any = SimpleNamespace(eval=None, params=(), outer={})
"""A stub context. There is no session here, and functions that need one are not pushable."""


class _Conditions:
    """Validates terms and converts them to expressions, in order."""

    def __init__(self, given: Sequence[Term], columns: Sequence[Expression], constants: Sequence[Expression]) -> None:
        self._given = given
        self._columns = columns
        self._constants = constants
        self._made: list[Expression] = []
        self._depths: list[int] = []
        self._weights: list[int] = []

    def last(self) -> Expression:
        """Return the expression of the last term. Raises NetworkError if a term is invalid."""
        for term in self._given:
            operands = _places(term)
            if not all(0 <= index < len(self._made) for index in operands):
                raise NetworkError("a term of a remote filter has an operand that does not precede it")
            depth = 1 + max((self._depths[index] for index in operands), default=0)
            weight = 1 + sum(self._weights[index] for index in operands)
            if depth > DEPTH_MAX or weight > WEIGHT_MAX:
                raise NetworkError("a remote filter is too deep or too large")
            self._made.append(self._expression(term))
            self._depths.append(depth)
            self._weights.append(weight)
        return self._made[-1]

    def _all(self, places: Sequence[TermIndex]) -> tuple[Expression, ...]:
        return tuple([self._made[index] for index in places])

    def _expression(self, term: Term) -> Expression:
        built = self._made
        match term:
            case terms.Value(number=number):
                return _at(self._constants, number)
            case terms.Column(number=number):
                return _at(self._columns, number)
            case terms.Call(proc=proc, args=args, oid=oid):
                return _call(proc, self._all(args), oid)
            case terms.Relabel(arg=arg, oid=oid):
                return tree.Relabel(built[arg], oid)
            case terms.Key(arg=arg, order=order):
                return tree.CollationKey(built[arg], order, key_type(built[arg].type))
            case terms.Logic(op=op, args=args):
                if op not in ("and", "or", "not") or not args or (op == "not" and len(args) != 1):
                    raise NetworkError("a remote filter has an invalid Boolean operation")
                return tree.BoolOp(op, self._all(args))
            case terms.IsNull(arg=arg, negated=negated):
                return tree.NullTest(built[arg], negated)
            case terms.IsTruth(arg=arg, test=test, negated=negated):
                return tree.BooleanTest(built[arg], test, negated)
            case terms.Distinct(proc=proc, left=left, right=right, negated=negated):
                return tree.DistinctTest(_allowed(proc), built[left], built[right], negated)
            case terms.AnyOf(proc=proc, left=left, array=array, use_or=use_or):
                return tree.ScalarArrayOp(_allowed(proc), built[left], built[array], use_or)
            case terms.Items(elements=elements, oid=oid):
                return tree.ArrayExpr(self._all(elements), oid)
            case terms.Coalesce(args=args, oid=oid):
                return tree.Coalesce(self._all(args), oid)
            case terms.Rows(op=op, left=lefts, right=rights, procs=procs):
                pairs = tuple([(_allowed(less), _allowed(equal)) for less, equal in procs])
                return tree.RowCompare(op, self._all(lefts), self._all(rights), pairs)


def _places(term: Term) -> Sequence[TermIndex]:
    """Return the positions of a term's operands."""
    match term:
        case terms.Call(args=args) | terms.Logic(args=args) | terms.Coalesce(args=args):
            return args
        case terms.Relabel(arg=arg) | terms.IsNull(arg=arg) | terms.IsTruth(arg=arg) | terms.Key(arg=arg):
            return (arg,)
        case terms.Distinct(left=left, right=right) | terms.AnyOf(left=left, array=right):
            return (left, right)
        case terms.Items(elements=elements):
            return elements
        case terms.Rows(left=lefts, right=rights):
            return (*lefts, *rights)
    return ()


def _at(found: Sequence[Expression], number: int) -> Expression:
    if not 0 <= number < len(found):
        raise NetworkError("a remote filter references a value or column that does not exist")
    return found[number]


def _allowed(proc: int) -> int:
    if not is_pushable(proc):
        raise NetworkError(f"a remote filter calls a function that is not allowed: {proc}")
    return proc


def _call(proc: int, args: tuple[Expression, ...], oid: int) -> Expression:
    row = proc_by_oid(_allowed(proc))
    assert row is not None, "it is on the list"
    if len(args) != len(row.proargtypes):
        raise NetworkError(f"a remote filter calls {row.proname} with {len(args)} arguments")
    return tree.Call(proc, args, oid, strict=row.proisstrict, name=row.proname)
