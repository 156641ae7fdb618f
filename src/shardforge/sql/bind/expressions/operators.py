"""Binds operators and related constructs: row comparison, IN, BETWEEN, ANY/ALL on arrays, AND/OR/NOT and IS.

Source: PostgreSQL 15, src/backend/parser/parse_oper.c (make_op, make_scalar_array_op), parse_expr.c.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import parts
from shardforge.sql import pgdata
from shardforge.sql.bind.dispatch import bind, binds, location_of
from shardforge.sql.bind.expressions import polymorphic
from shardforge.sql.bind.expressions.arrays import bind_row_items
from shardforge.sql.bind.expressions.casts import (
    IMPLICIT,
    array_over,
    coerce_boolean,
    coerce_to_common,
    coerce_type,
    or_with_texts,
    require_implementation,
    resolve_polymorphic,
    type_name,
    with_user_text_casts,
)
from shardforge.sql.bind.expressions.coercion import array_type_of, can_coerce, common_type, element_of
from shardforge.sql.bind.expressions.declared_domains import with_polymorphic_domain
from shardforge.sql.bind.expressions.domains import in_parameter_domains
from shardforge.sql.bind.expressions.literal_rows import member_array
from shardforge.sql.bind.expressions.overloads import checked_operator
from shardforge.sql.bind.expressions.resolution import (
    MISSING,
    Ambiguous,
    Missing,
    OperatorCandidate,
    choose_operator,
    resolve_among,
    resolve_operator,
)
from shardforge.sql.bind.expressions.user_casts import considered_casts
from shardforge.sql.bind.extensions import sources
from shardforge.sql.bind.routines import operator_by_oid, operators_on_path, proc_row, user_operators
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.tree import (
    ArrayExpr,
    ArrayTest,
    BooleanTest,
    BoolOp,
    Call,
    ColumnRef,
    Const,
    DistinctTest,
    Expression,
    FieldSelect,
    NullIf,
    NullTest,
    Param,
    Placeholder,
    RowCompare,
    RowExpr,
    ScalarArrayOp,
)
from shardforge.sql.bind.typenames import strings
from shardforge.sql.bind.walk import nodes
from shardforge.sql.catalog.bindings import Binding, Sort
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.catalog.extensions import STORED
from shardforge.sql.functions.system.system_columns import xid_of
from shardforge.sql.parse.literal_rows import NAME
from shardforge.sql.types import oids
from shardforge.sql.types.registry import is_row_type

# ---------------------------------------------------------------- one operator


def _resolve(
    scope: Scope, names: Sequence[str], left: int | None, right: int, *, is_implied: bool
) -> pgdata.OperatorRow | Ambiguous | Missing:
    shared, name = scope.shared, names[-1]
    known = shared.definition.recall(Sort.OPERATOR, names, (left or 0, right))
    if known is not None:
        return operator_by_oid(shared.catalog, name, known.oid) or MISSING
    casts = considered_casts(shared)
    if shared.definition.is_fixed:  # ALTER TABLE has changed a type
        rows = (operator_by_oid(shared.catalog, name, oid) for oid in shared.definition.overloads(Sort.OPERATOR, names))
        own = [row for row in rows if row is not None and pgdata.operator_by_oid(row.oid) is None]
        return resolve_among(name, own, left, right, STORED, casts)
    among, own = sources(shared, names), user_operators(scope, names)
    built_in = resolve_operator(name, left, right, among, casts)
    # The old storage format writes a user-defined operator as a function call, so an operator in such text is built in.
    # The exception is one that a construct only implies, like the = of NULLIF.
    if not own or (shared.definition.is_spelled and not is_implied and built_in is not MISSING):
        return built_in
    if shared.is_stored:  # stored text was resolved ignoring schema order, and must keep that meaning
        in_own_schema = len(names) > 1 and names[-2] != "pg_catalog"
        return resolve_among(name, own, left, right, among - pgdata.CORE if in_own_schema else among, casts)
    visible: dict[tuple[int, ...], OperatorCandidate] = {}
    for one in operators_on_path(scope, names, "l" if left is None else "b"):
        visible.setdefault(one.types, one)
    return choose_operator(list(visible.values()), left, right, casts)


def find_operator(
    scope: Scope,
    names: Sequence[str],
    left: int | None,
    right: int,
    location: int | None,
    operands: Sequence[Expression] = (),
    *,
    is_implied: bool = False,
) -> pgdata.OperatorRow:
    """The operator for operands of these types, which may have domains. Raises 42883, 42725 or 0A000."""
    names_schema = len(names) > 1 and names[0] != "pg_catalog" and not scope.shared.definition.is_fixed
    if names_schema and not scope.shared.catalog.has_schema(names[0], scope.shared.env.search_path):
        raise scope.shared.error(f'schema "{names[0]}" does not exist', "3F000", location)
    found = _resolve(scope, names, left, right, is_implied=is_implied)
    if isinstance(found, pgdata.OperatorRow):
        found = checked_operator(scope, names, found, (right,) if left is None else (left, right), operands)
        scope.shared.definition.record(Binding(Sort.OPERATOR, tuple(names), (left or 0, right), oid=found.oid))
        return found
    signature = f"{'.'.join(names)} {type_name(scope, right)}"
    if left is not None:
        signature = f"{type_name(scope, left)} {signature}"
    is_binary = left is not None
    if isinstance(found, Ambiguous):
        raise scope.shared.error(
            f"operator is not unique: {signature}",
            "42725",
            location,
            hint="Could not choose a best candidate operator. You might need to add explicit type casts.",
        )
    hint = (
        "No operator matches the given name and argument types. You might need to add explicit type casts."
        if is_binary
        else "No operator matches the given name and argument type. You might need to add an explicit type cast."
    )
    raise scope.shared.error(f"operator does not exist: {signature}", "42883", location, hint=hint)


def make_operator(
    scope: Scope,
    names: Sequence[str],
    left: Expression | None,
    right: Expression,
    location: int | None,
    *,
    is_implied: bool = False,
) -> Call:
    """Resolve and bind `left op right`, or the prefix operator `op right` if `left` is None."""
    if left is not None and (left.type == oids.XID or right.type == oids.XID):
        left, right = _transaction(left), _transaction(right)

    def applied(operands: list[Expression]) -> Call:
        first, last = None if left is None else operands[0], operands[-1]
        row = find_operator(
            scope, names, None if first is None else first.type, last.type, location, operands, is_implied=is_implied
        )
        return _apply(scope, row, first, last, location)

    return or_with_texts(scope, (right,) if left is None else (left, right), applied)


def _transaction(operand: Expression) -> Expression:
    """Convert a bigint constant to xid for a comparison with an xid, since ShardForge's transaction ids are bigints."""
    if isinstance(operand, Const) and operand.type == oids.INT8:
        return Const(xid_of(operand.value), oids.XID)
    return operand


def _apply(
    scope: Scope,
    row: pgdata.OperatorRow,
    left: Expression | None,
    right: Expression,
    location: int | None,
) -> Call:
    proc = proc_row(scope.shared, row.oprcode)
    if proc is None:
        raise scope.shared.unsupported(f"operator {row.oprname}", location)
    if proc.oid >= FIRST_USER_OID:
        scope.shared.env.needs.routine(proc.oid)
    else:
        require_implementation(scope.shared, proc, location)
    if left is None:
        args: tuple[Expression, ...] = (right,)
        declared: tuple[int, ...] = (row.oprright,)
    else:
        args = (left, right)
        declared = (row.oprleft, row.oprright)
    types = tuple(a.type for a in args)
    result = row.oprresult
    if types != declared:
        targets, result = resolve_polymorphic(scope, types, declared, result, location)
        args = tuple(
            arg if arg.type == target else coerce_type(scope, arg, target, -1, IMPLICIT, location)
            for arg, target in zip(args, targets, strict=True)
        )
    elif result in polymorphic.TYPES:
        result = polymorphic.enforce(types, declared, result)[1]
    if proc.proretset:
        raise scope.shared.unsupported("a set-returning operator", location)
    args = tuple(in_parameter_domains(scope, proc.oid, with_user_text_casts(scope, proc.oid, list(args))))
    effects = scope.shared.effects_of(proc.oid)
    call = Call(proc.oid, args, result, -1, False, proc.provolatile, proc.proisstrict, proc.proname, effects=effects)
    return with_polymorphic_domain(scope, call)


def _distinct_test(
    scope: Scope, left: Expression, right: Expression, location: int | None, *, negated: bool
) -> Expression:
    call = make_operator(scope, ("=",), left, right, location, is_implied=True)
    if call.type != oids.BOOL:
        raise scope.shared.error("IS DISTINCT FROM requires = operator to yield boolean", "42804", location)
    return DistinctTest(call.proc, call.args[0], call.args[1], negated=negated)


# ---------------------------------------------------------------- A_Expr


@binds("A_Expr")
def _bind_a_expr(scope: Scope, node: Node) -> Expression:
    return _KINDS[node.get("kind", "AEXPR_OP")](scope, node)


def _row_items(node: Node | None) -> list[Node] | None:
    return None if node is None or "RowExpr" not in node else node["RowExpr"].get("args", [])


def _is_query(node: Node | None) -> bool:
    return node is not None and node.get("SubLink", {}).get("subLinkType") == "EXPR_SUBLINK"


def _bind_operator(scope: Scope, node: Node) -> Expression:
    names, location = strings(node["name"]), node.get("location", 0)
    if "lexpr" not in node:
        return make_operator(scope, names, None, bind(scope, node["rexpr"]), location)
    return _compare(scope, names, node["lexpr"], node["rexpr"], location)


def _compare(scope: Scope, names: Sequence[str], left: Node, right: Node, location: int) -> Expression:
    """Bind `left op right`. A row constructor is compared field by field with another one, or with a subquery."""
    left_items = _row_items(left)
    if left_items is not None:
        right_items = _row_items(right)
        if right_items is not None:
            fields = bind_row_items(scope, left_items), bind_row_items(scope, right_items)
            return compare_rows(scope, names, *fields, location)
        if _is_query(right):
            from shardforge.sql.bind.expressions.subqueries import compare_with_row

            return compare_with_row(scope, names, left_items, right["SubLink"], location)
    return make_operator(scope, names, bind(scope, left), bind(scope, right), location)


def compare_rows(
    scope: Scope,
    names: Sequence[str],
    left: Sequence[Expression],
    right: Sequence[Expression],
    location: int | None,
) -> Expression:
    """Bind the row comparison `(a, b) op (c, d)`, resolving the operator for each pair of columns."""
    if len(left) != len(right):
        raise scope.shared.error("unequal number of entries in row expressions", "42601", location)
    if not left:
        raise scope.shared.error("cannot compare rows of zero length", "0A000", location)
    name = names[-1]
    is_bytewise = name in ("~<~", "~<=~", "~>~", "~>=~")
    if not is_bytewise and name not in ("=", "<>", "<", "<=", ">", ">="):
        raise scope.shared.error(
            f"could not determine interpretation of row comparison operator {name}",
            "0A000",
            location,
            hint="Row comparison operators must be associated with btree operator families.",
        )
    calls = [make_operator(scope, names, a, b, location) for a, b in zip(left, right, strict=True)]
    for call in calls:
        if call.type != oids.BOOL:
            raise scope.shared.error(
                "row comparison operator must yield type boolean, not type " + type_name(scope, call.type),
                "42804",
                location,
            )
    if len(calls) == 1:
        return calls[0]
    if name in ("=", "<>"):
        return BoolOp("and" if name == "=" else "or", tuple(calls))
    procs = []
    for call in calls:
        types = call.args[0].type, call.args[1].type
        less = find_operator(scope, ("~<~" if is_bytewise else "<",), *types, location, call.args).oprcode
        equal = find_operator(scope, ("=",), *types, location, call.args).oprcode
        procs.append((less, equal))
    return RowCompare(
        name.strip("~"),
        tuple(call.args[0] for call in calls),
        tuple(call.args[1] for call in calls),
        tuple(procs),
    )


# ---------------------------------------------------------------- ANY, ALL, IN


def make_array_operator(
    scope: Scope,
    names: Sequence[str],
    left: Expression,
    array: Expression,
    use_or: bool,
    location: int | None,
) -> ScalarArrayOp | ArrayTest:
    """Bind `left op ANY (array)` if `use_or`, else `left op ALL (array)`."""
    if array.type == oids.UNKNOWN:
        element = oids.UNKNOWN
    else:
        element = element_of(array.type)
        if not element:
            raise scope.shared.error("op ANY/ALL (array) requires array on right side", "42809", location)
    row = find_operator(scope, names, left.type, element, location, (left, array))
    declared = (row.oprleft, row.oprright)
    targets, result = resolve_polymorphic(scope, (left.type, element), declared, row.oprresult, location)
    if result != oids.BOOL:
        raise scope.shared.error("op ANY/ALL (array) requires operator to yield boolean", "42809", location)
    proc = proc_row(scope.shared, row.oprcode)
    if proc is None:
        raise scope.shared.unsupported(f"operator {row.oprname}", location)
    if proc.proretset:
        raise scope.shared.error("op ANY/ALL (array) requires operator not to return a set", "42809", location)
    left = coerce_type(scope, left, targets[0], -1, IMPLICIT, location)
    array = coerce_type(scope, array, array_over(scope, targets[1], location), -1, IMPLICIT, location)
    if proc.oid < FIRST_USER_OID:
        require_implementation(scope.shared, proc, location)
        return ScalarArrayOp(proc.oid, left, array, use_or)
    pair = Placeholder(oids.RECORD)
    test = _apply(scope, row, FieldSelect(pair, 0, left.type), FieldSelect(pair, 1, targets[1]), location)
    return ArrayTest(left, array, test, use_or)


def _any_or_all(use_or: bool) -> Callable[[Scope, Node], Expression]:
    def bind_it(scope: Scope, node: Node) -> Expression:
        left = bind(scope, node["lexpr"])
        right = bind(scope, node["rexpr"])
        location = node.get("location", 0)
        return make_array_operator(scope, strings(node["name"]), left, right, use_or, location)

    return bind_it


def _has_own_column(scope: Scope, expression: Expression) -> bool:
    outer = scope.outer if scope.depth else ()  # a rule's `old` and `new` count as the statement's own
    has_rows = scope.shared.definition.is_expression  # in a trigger's WHEN, the rows are parameters at run time
    if type(expression) is Param and not has_rows:
        return False
    return any(
        node.column not in outer if isinstance(node, ColumnRef) else has_rows and isinstance(node, Param)
        for node in nodes(expression)
    )


def _in_list(scope: Scope, node: Node) -> Expression:
    names = strings(node["name"])
    location = node.get("location", 0)
    use_or = names[-1] != "<>"
    right = node["rexpr"]
    left_items = _row_items(node["lexpr"])
    if NAME in right:
        if left_items is None:
            left = bind(scope, node["lexpr"])
            array = member_array(scope, left.type, right[NAME])
            if array is not None:
                return make_array_operator(scope, names, left, array, use_or, location)
        right = {"List": {"items": right[NAME].nodes()}}
    items: list[Node] = right["List"]["items"] if "List" in right else [right]
    if left_items is not None:
        return _joined([_row_member(scope, names, node["lexpr"], item, location) for item in items], use_or)
    left = bind(scope, node["lexpr"])
    bound = [(bind(scope, item), location_of(item)) for part in parts(items) for item in part]
    constants: list[tuple[Expression, int | None]] = []
    others: list[Expression] = []
    for part in parts(bound):
        for e, at in part:
            if type(e) is not Const and _has_own_column(scope, e):
                others.append(e)
            else:
                constants.append((e, at))
    tests: list[Expression] = []
    array_test = _in_array(scope, names, left, constants, use_or, location) if len(constants) > 1 else None
    if array_test is None:
        others = [e for e, _ in bound]
    else:
        tests.append(array_test)
        if (meanings := scope.shared.env.meanings) is not None:
            meanings.listed[id(node)] = [not _has_own_column(scope, e) for e, _ in bound]
    tests += [make_operator(scope, names, left, e, location) for e in others]
    return _joined(tests, use_or)


def _row_member(scope: Scope, names: Sequence[str], row: Node, item: Node, location: int) -> Expression:
    """Compare a row constructor with a member of an IN list.

    Another constructor is compared field by field, even under a cast. Any other member is compared as one record, in
    which NULL fields are equal.
    """
    if "RowExpr" in item:
        return _compare(scope, names, row, item, location)
    member = bind(scope, item)
    fields = cast_row_fields(scope, item, member)
    if fields is None:
        return make_operator(scope, names, bind(scope, row), member, location)
    return compare_rows(scope, names, bind_row_items(scope, row["RowExpr"].get("args", [])), fields, location)


def cast_row_fields(scope: Scope, node: Node, bound: Expression) -> Sequence[Expression] | None:
    """The converted fields of `ROW(...)::type`, or None if the node is not such a cast.

    A stored definition depends on these fields, and omits those that the type has gained since.
    """
    if "RowExpr" not in node.get("TypeCast", {}).get("arg", {}) or not isinstance(bound, RowExpr):
        return None
    row = scope.shared.recorded_row(bound)
    if row is None:
        return bound.args
    names = scope.shared.definition.names_of(row)
    return [arg for name, arg in zip(names, bound.args, strict=True) if scope.shared.definition.column(row, name)]


def _joined(tests: list[Expression], use_or: bool) -> Expression:
    return tests[0] if len(tests) == 1 else BoolOp("or" if use_or else "and", tuple(tests))


def _in_array(
    scope: Scope,
    names: Sequence[str],
    left: Expression,
    items: list[tuple[Expression, int | None]],
    use_or: bool,
    location: int | None,
) -> Expression | None:
    """Bind an IN list as a comparison with one array. None if the members and `left` have no usable common type."""
    casts = considered_casts(scope.shared)
    common = common_type([left.type, *(e.type for e, _ in items)], casts)
    if not isinstance(common, int) or common == oids.RECORD:
        return None
    if not all(can_coerce(source, common, casts) for source in {e.type for e, _ in items}):
        return None
    array_type = array_type_of(common)
    if not array_type:
        return None
    elements = tuple(coerce_to_common(scope, e, common, "IN", at) for part in parts(items) for e, at in part)
    array = ArrayExpr(elements, array_type)
    return make_array_operator(scope, names, left, array, use_or, location)


# ---------------------------------------------------------------- the other kinds


def _distinct(negated: bool) -> Callable[[Scope, Node], Expression]:
    def bind_it(scope: Scope, node: Node) -> Expression:
        location = node.get("location", 0)
        left_node, right_node = node["lexpr"], node["rexpr"]
        for tested, other in ((right_node, left_node), (left_node, right_node)):
            if tested.get("A_Const", {}).get("isnull"):
                return NullTest(bind(scope, other), negated=not negated)
        left_items, right_items = _row_items(left_node), _row_items(right_node)
        if left_items is not None and right_items is not None:
            left, right = bind_row_items(scope, left_items), bind_row_items(scope, right_items)
            if len(left) != len(right):
                raise scope.shared.error("unequal number of entries in row expressions", "42601", location)
            tests: list[Expression] = [
                _distinct_test(scope, a, b, location, negated=negated) for a, b in zip(left, right, strict=True)
            ]
            return _joined(tests, use_or=not negated)
        bound = bind(scope, left_node), bind(scope, right_node)
        return _distinct_test(scope, *bound, location, negated=negated)

    return bind_it


def _nullif(scope: Scope, node: Node) -> Expression:
    location = node.get("location", 0)
    left, right = bind(scope, node["lexpr"]), bind(scope, node["rexpr"])
    call = make_operator(scope, ("=",), left, right, location, is_implied=True)
    if call.type != oids.BOOL:
        raise scope.shared.error("NULLIF requires = operator to yield boolean", "42804", location)
    compared, other = call.args
    return NullIf(call.proc, compared, other, compared.type, compared.typmod)


def _with_bound(scope: Scope, name: str, value: Node, bound: Node, location: int) -> Expression:
    """Compare a value with one bound of BETWEEN.

    Releases up to 0.6.0 compared whole records, so a stored row can have a bound that does not have as many fields.
    """
    try:
        return _compare(scope, (name,), value, bound, location)
    except QueryError as error:
        if error.sqlstate != "42601" or not scope.shared.is_stored:
            raise
        return make_operator(scope, (name,), bind(scope, value), bind(scope, bound), location)


def _between(*, negated: bool, symmetric: bool) -> Callable[[Scope, Node], Expression]:
    def bind_it(scope: Scope, node: Node) -> Expression:
        location = node.get("location", 0)
        low, high = node["rexpr"]["List"]["items"]

        def within(a: Node, b: Node) -> Expression:
            first, second, word = ("<", ">", "or") if negated else (">=", "<=", "and")
            ends = (first, a), (second, b)
            return BoolOp(word, tuple(_with_bound(scope, name, node["lexpr"], end, location) for name, end in ends))

        once = within(low, high)
        if not symmetric:
            return once
        return BoolOp("and" if negated else "or", (once, within(high, low)))

    return bind_it


def _like(scope: Scope, node: Node) -> Expression:
    left, right = bind(scope, node["lexpr"]), bind(scope, node["rexpr"])
    return make_operator(scope, strings(node["name"]), left, right, node.get("location", 0))


_KINDS: dict[str, Callable[[Scope, Node], Expression]] = {
    "AEXPR_OP": _bind_operator,
    "AEXPR_OP_ANY": _any_or_all(True),
    "AEXPR_OP_ALL": _any_or_all(False),
    "AEXPR_DISTINCT": _distinct(False),
    "AEXPR_NOT_DISTINCT": _distinct(True),
    "AEXPR_NULLIF": _nullif,
    "AEXPR_IN": _in_list,
    "AEXPR_LIKE": _like,
    "AEXPR_ILIKE": _like,
    "AEXPR_SIMILAR": _like,
    "AEXPR_BETWEEN": _between(negated=False, symmetric=False),
    "AEXPR_NOT_BETWEEN": _between(negated=True, symmetric=False),
    "AEXPR_BETWEEN_SYM": _between(negated=False, symmetric=True),
    "AEXPR_NOT_BETWEEN_SYM": _between(negated=True, symmetric=True),
}


# ---------------------------------------------------------------- logic


@binds("BoolExpr")
def _bind_logic(scope: Scope, node: Node) -> Expression:
    word = {"AND_EXPR": "and", "OR_EXPR": "or", "NOT_EXPR": "not"}[node.get("boolop", "AND_EXPR")]
    args = tuple(coerce_boolean(scope, bind(scope, arg), word.upper(), location_of(arg)) for arg in node["args"])
    if word == "not" and isinstance(args[0], DistinctTest):
        return replace(args[0], negated=not args[0].negated)  # normalize both spellings to one tree
    return BoolOp(word, args)


@binds("NullTest")
def _bind_null_test(scope: Scope, node: Node) -> Expression:
    argument = bind(scope, node["arg"])
    negated = node.get("nulltesttype") == "IS_NOT_NULL"
    row = argument.type == oids.RECORD or is_row_type(argument.type)
    if argument.type == oids.UNKNOWN and isinstance(argument, Const):
        argument = Const(argument.value, oids.TEXT)
    return NullTest(argument, negated, row)


@binds("BooleanTest")
def _bind_boolean_test(scope: Scope, node: Node) -> Expression:
    words = node.get("booltesttype", "IS_TRUE").replace("_", " ")  # such as "IS NOT TRUE"
    argument = coerce_boolean(scope, bind(scope, node["arg"]), words, location_of(node["arg"]))
    return BooleanTest(argument, words.split()[-1].lower(), negated=words.startswith("IS NOT"))
