"""Defines the bound tree's expression nodes. Each has a type oid and a typmod.

The numeric defaults of `type` are oids: 16 is boolean, 17 is bytea and 2249 is record. A field of type `Order`
identifies how strings are compared under a collation, and "" means bytewise.

Source: PostgreSQL 15, src/include/nodes/primnodes.h.
"""

from __future__ import annotations

from dataclasses import field
from typing import TYPE_CHECKING, Any, NewType

from shardforge.sql.bind.tree.node import CachesFacts, tree_node
from shardforge.sql.bind.tree.sqljson import JsonExpression
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.types import oids
from shardforge.sql.types.collation.values import Order, key_type, names_in

if TYPE_CHECKING:
    from shardforge.sql.bind.tree.relations import Query

ColumnId = NewType("ColumnId", int)


@tree_node
class Const:
    """A constant value."""

    value: Any
    type: int
    typmod: int = -1

    def __eq__(self, other: object) -> bool:
        """Whether one can replace the other. Equal values may not: an expression can distinguish 1.0 from 1.00."""
        if not isinstance(other, Const) or self.type != other.type or self.typmod != other.typmod:
            return False
        value = self.value
        if value is other.value:
            return True
        return bool(value == other.value) and (type(value) in (int, str, bytes) or repr(value) == repr(other.value))


@tree_node
class Param:
    """`$n`: `index` counts from 0."""

    index: int
    type: int
    typmod: int = -1
    expected: int = 0
    """If the parameter replaces a literal so that a plan can be shared: the approximate LIMIT value or list length.

    It is 0 for any other parameter.
    """


@tree_node
class ColumnRef:
    """A column produced by an input node, or by an enclosing query in a correlated subquery."""

    column: ColumnId
    type: int
    typmod: int = -1


@tree_node
class Call(CachesFacts):
    """A call of a function, an operator or a cast function. `proc` is its pg_proc oid.

    VARIADIC arguments are passed as one array. `volatile` is pg_proc.provolatile ('i', 's', 'v'). A set-returning call
    (`retset`) is allowed only where a ProjectSet or FunctionScan expands it.
    """

    proc: int
    args: tuple[Expression, ...]
    type: int
    typmod: int = -1
    retset: bool = False
    volatile: str = "i"
    strict: bool = field(default=True, compare=False)
    name: str = field(default="", compare=False)
    """`strict` and `name` are both derived from `proc`."""
    columns: tuple[tuple[str, int, int], ...] = ()
    """The column definition list of a function returning record: (name, type, typmod)."""
    spread: bool = False
    """Whether the last argument is an array that holds the arguments of a VARIADIC "any" function."""
    variadic: bool = False
    """Whether the last argument is the array for a VARIADIC parameter of a user-defined function."""
    collation: str = ""
    """The collation of strings in a user-defined function's body: that of the arguments, unless it is the default."""
    variant: int = field(default=0, compare=False)
    """The function to run instead of `proc`, if its behaviour differs in the reported PostgreSQL version; otherwise 0.

    It is excluded from equality, because an index expression is bound without a database and must still equal the same
    expression in a query.
    """
    effects: int | None = field(default=None, compare=False)
    """The effects of a user-defined function (`bind/effects.py`), or None if only its declaration is known."""
    domain: int = field(default=0, compare=False)
    """The domain that a user-defined function's polymorphic types resolve to. It is derived from the arguments."""
    column_domains: tuple[int, ...] = ()
    """The domain of each of `columns`, if a user-defined function has to check any."""


@tree_node
class IoCast:
    """A cast by the source's output function and the target's input function."""

    arg: Expression
    type: int
    typmod: int = -1


@tree_node
class Relabel(CachesFacts):
    """A binary-coercible cast: the same value under another type."""

    arg: Expression
    type: int
    typmod: int = -1


@tree_node
class ArrayCast(CachesFacts):
    """A cast element by element; `element` is an expression over `Placeholder` of the source's element."""

    arg: Expression
    element: Expression
    type: int
    typmod: int = -1


@tree_node
class Placeholder:
    """The value that the enclosing node supplies, such as the current element inside `ArrayCast.element`."""

    type: int
    typmod: int = -1


@tree_node
class ListedRows:
    """The rows of a long VALUES list, as the function of a FunctionScan.

    `cells` evaluates to a `parse.long_values.Cells`. Each cell refers to one of `forms`, an expression over a
    `Placeholder` for the cell's value. If the form is `indirect`, the cell holds the index of the parameter that has
    the value. `count` is the approximate number of rows.
    """

    cells: Const | Param
    forms: tuple[Expression, ...]
    indirect: tuple[bool, ...]
    width: int
    count: int
    type: int
    typmod: int = -1


@tree_node
class LengthCoercion:
    """Applies a typmod, as in varchar(n) or numeric(p, s). If `explicit`, it truncates where assignment would fail."""

    arg: Expression
    type: int
    typmod: int
    explicit: bool


@tree_node
class XmlValue:
    """An SQL/XML constructor such as XMLELEMENT. `names` and `named` are its attributes or XMLFOREST elements."""

    kind: str
    name: str
    names: tuple[str, ...]
    named: tuple[Expression, ...]
    args: tuple[Expression, ...]
    type: int
    typmod: int = -1


@tree_node
class XmlColumn:
    """A column of XMLTABLE. `read` converts a text `Placeholder` to its value. FOR ORDINALITY has no `path`."""

    name: str
    path: Expression | None
    read: Expression | None
    default: Expression | None
    not_null: bool
    type: int
    typmod: int = -1


@tree_node
class XmlTable:
    """XMLTABLE, as the function of a FunctionScan. `path` finds its rows. The DEFAULT namespace has the prefix ""."""

    document: Expression
    prefixes: tuple[str, ...]
    uris: tuple[Expression, ...]
    path: Expression
    columns: tuple[XmlColumn, ...]
    type: int = oids.RECORD
    typmod: int = -1


@tree_node
class RowFact:
    """The system column `ctid` or `xmin` of a row that was not scanned, computed from its stored columns (`args`)."""

    fact: str
    table: Table
    args: tuple[Expression, ...]
    type: int
    typmod: int = -1


@tree_node
class DomainCast:
    """A cast to a domain. `checks` holds (constraint name, condition over a `Placeholder` for the value)."""

    arg: Expression
    domain: int
    schema: str
    name: str
    shown: str
    """The domain's name as displayed in messages."""
    not_null: bool
    checks: tuple[tuple[str, Expression], ...]
    type: int
    typmod: int = -1
    collation: str = ""


@tree_node
class FieldChecks:
    """Checks that a composite value's fields have the types in `fields`, and satisfy their domains.

    Each of `checks` selects one field of a `Placeholder` for the value, and casts it to its domain.
    """

    arg: Expression
    fields: tuple[int, ...]
    checks: tuple[Expression, ...]
    type: int
    typmod: int = -1


@tree_node
class Collated:
    """A COLLATE clause. It exists only during binding: `bind/expressions/collation.py` applies and removes it."""

    arg: Expression
    collation: str
    type: int
    typmod: int = -1
    explicit: bool = True
    """False for the implicit collation of a variable or a virtual column."""


@tree_node
class CollationKey:
    """The sort key of `arg`: a value whose native order matches a collation order (`types.collation.values`)."""

    arg: Expression
    order: str
    type: int = 17
    typmod: int = -1
    fields: tuple[Order, ...] = ()
    """The order of each field of a row, where they are known. `order` is then the first of them."""


def keyed(value: Expression, order: Order) -> Expression:
    """The expression to compare for `value` under `order`: its sort key, or the value itself if bytewise."""
    if not order:
        return value
    fields = () if isinstance(order, str) else order
    return CollationKey(value, next(names_in(order)), key_type(value.type), fields=fields)


@tree_node
class CollatedCall:
    """An immutable function call that depends on a collation.

    It is a separate class from `Call`, so that it never matches the same call without the collation in an index.
    """

    name: str
    args: tuple[Expression, ...]
    order: Order
    type: int
    typmod: int = -1
    strict: bool = True


@tree_node
class BoolOp(CachesFacts):
    """'and', 'or' (two or more arguments), 'not' (one), in three-valued logic."""

    op: str
    args: tuple[Expression, ...]
    type: int = 16
    typmod: int = -1


@tree_node
class NullTest(CachesFacts):
    """IS [NOT] NULL. If `row` is set, it tests whether all fields of a row are null (or all are not null)."""

    arg: Expression
    negated: bool
    row: bool = False
    type: int = 16
    typmod: int = -1


@tree_node
class BooleanTest(CachesFacts):
    """IS [NOT] TRUE | FALSE | UNKNOWN: `test` is 'true', 'false' or 'unknown'."""

    arg: Expression
    test: str
    negated: bool
    type: int = 16
    typmod: int = -1


@tree_node
class DistinctTest:
    """IS [NOT] DISTINCT FROM, by the equality function `proc`."""

    proc: int
    left: Expression
    right: Expression
    negated: bool
    type: int = 16
    typmod: int = -1


@tree_node
class Case(CachesFacts):
    """Searched CASE (the simple form is bound to equality conditions)."""

    whens: tuple[tuple[Expression, Expression], ...]
    otherwise: Expression | None
    type: int
    typmod: int = -1
    subject: Expression | None = None
    """The operand of a simple CASE, which every condition starts with. Set only if it must be evaluated just once."""


@tree_node
class Coalesce(CachesFacts):
    """The first argument that is not null."""

    args: tuple[Expression, ...]
    type: int
    typmod: int = -1


@tree_node
class MinMax:
    """GREATEST or LEAST, ignoring NULLs. It compares by `order` if set, otherwise by the type's order."""

    greatest: bool
    args: tuple[Expression, ...]
    type: int
    typmod: int = -1
    order: Order = ""


@tree_node
class NullIf:
    """NULLIF by the equality function `proc`. It returns `left` as coerced for the comparison."""

    proc: int
    left: Expression
    right: Expression
    type: int
    typmod: int = -1


@tree_node
class ArrayExpr(CachesFacts):
    """ARRAY[...]; `nested` when the elements are arrays of the result's element type."""

    elements: tuple[Expression, ...]
    type: int
    nested: bool = False
    typmod: int = -1


@tree_node
class RowExpr:
    """ROW(...): a record; `names` as PostgreSQL names the fields."""

    args: tuple[Expression, ...]
    names: tuple[str, ...]
    type: int = 2249
    typmod: int = -1
    whole: bool = False
    """Whether it is a whole-row reference to a FROM item, such as `t.*`."""


@tree_node
class FieldSelect:
    """(record).field: `offset` counts from 0."""

    arg: Expression
    offset: int
    type: int
    typmod: int = -1


@tree_node
class Subscript:
    """array[i], array[i:j] or jsonb[key]. Each subscript is (lower, upper) with `is_slice`, else (None, index)."""

    arg: Expression
    subscripts: tuple[tuple[Expression | None, Expression | None], ...]
    is_slice: bool
    type: int
    typmod: int = -1


@tree_node
class SubscriptAssignment:
    """The array `arg` with `value` (an element, or an array with `is_slice`) put at `subscripts`.

    As PostgreSQL's array_set_element: NULL `arg` is an empty array, positions beyond the bounds extend a
    one-dimensional array with NULLs, and a NULL subscript is an error (22004).
    """

    arg: Expression
    subscripts: tuple[tuple[Expression | None, Expression | None], ...]
    is_slice: bool
    value: Expression
    type: int
    typmod: int = -1


@tree_node
class ScalarArrayOp(CachesFacts):
    """left op ANY|ALL (array), by the operator's function `proc`. IN (list) is bound to this over an ArrayExpr."""

    proc: int
    left: Expression
    array: Expression
    use_or: bool
    type: int = 16
    typmod: int = -1


@tree_node
class ArrayTest:
    """left op ANY|ALL (array), for an operator that calls a user-defined function.

    `test` calls it on the two fields of a `Placeholder`, which are the left value and one element. Unlike the function
    of a `ScalarArrayOp`, it may accept NULL and have side effects.
    """

    left: Expression
    array: Expression
    test: Expression
    use_or: bool
    type: int = 16
    typmod: int = -1


@tree_node
class RowCompare(CachesFacts):
    """A row comparison such as `(a, b) < (c, d)`. `op` is <, <=, > or >=.

    `procs` holds the oids of the less-than and equality functions for each pair of columns.
    """

    op: str
    left: tuple[Expression, ...]
    right: tuple[Expression, ...]
    procs: tuple[tuple[int, int], ...]
    type: int = 16
    typmod: int = -1


@tree_node
class Subquery(CachesFacts):
    """A subquery in an expression.

    `kind` is 'scalar', 'exists', 'array', 'any', 'all' or 'row'. For any, all and row, `test` is the comparison, over
    `ColumnRef`s of the subquery's output columns and of the enclosing query. `outer` lists the enclosing columns that
    the query uses. If it is empty, the query runs once per statement.

    Kind 'row' is `(a, b) = (SELECT ...)`. It evaluates `test` over the single row, returns NULL if there is no row, and
    raises 21000 if there are several.
    """

    kind: str
    query: Query
    type: int
    test: Expression | None = None
    outer: tuple[ColumnId, ...] = ()
    typmod: int = -1


@tree_node
class AggregateCall:
    """An aggregate in `Aggregate.calls`, or a window aggregate in `Window.calls`. `proc` is the pg_proc oid."""

    proc: int
    name: str
    args: tuple[Expression, ...]
    type: int
    distinct: bool = False
    order_by: tuple[SortKey, ...] = ()
    filter: Expression | None = None
    star: bool = False
    direct_args: tuple[Expression, ...] = ()
    """Ordered-set aggregates: the arguments before WITHIN GROUP."""
    typmod: int = -1
    order: Order = ""
    """The collation order that min and max use."""
    orders: tuple[Order, ...] = ()
    """The order in which DISTINCT compares each argument. Empty if all are bytewise."""


@tree_node
class SortKey(CachesFacts):
    """One ORDER BY key. Order is by the type's btree order, that is by `sort_key` of its oid."""

    expression: Expression
    descending: bool
    nulls_first: bool


Expression = (
    Const
    | Param
    | ColumnRef
    | Call
    | IoCast
    | Relabel
    | ArrayCast
    | Placeholder
    | ListedRows
    | LengthCoercion
    | DomainCast
    | Collated
    | CollationKey
    | CollatedCall
    | RowFact
    | XmlValue
    | XmlTable
    | JsonExpression
    | BoolOp
    | NullTest
    | BooleanTest
    | DistinctTest
    | Case
    | Coalesce
    | MinMax
    | NullIf
    | ArrayExpr
    | RowExpr
    | FieldChecks
    | FieldSelect
    | Subscript
    | SubscriptAssignment
    | ScalarArrayOp
    | ArrayTest
    | RowCompare
    | Subquery
)
