"""Coerces expressions to other types by inserting explicit conversion nodes.

Untyped literals are parsed here by the target type's input function. A parameter takes the first type that it is
coerced to.

A definition records what the names in stored SQL, such as a view or CHECK, resolved to at creation (`definitions`).

Source: PostgreSQL 15, src/backend/parser/parse_coerce.c (coerce_type, coerce_type_typmod, coerce_record_to_complex).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from operator import is_

from shardforge.encoding.storedtypes import RANGE_OIDS, ROW_OIDS, kind_of
from shardforge.errors import DatabaseError, QueryError
from shardforge.sql import pgdata
from shardforge.sql.bind.dispatch import bind_in, location_of
from shardforge.sql.bind.expressions import coercion as pathways
from shardforge.sql.bind.expressions import polymorphic
from shardforge.sql.bind.expressions.coercion import (
    REG_TYPES,
    Coercion,
    array_type_of,
    can_coerce,
    common_type,
    pathway,
)
from shardforge.sql.bind.expressions.constants import by_column, read_literal
from shardforge.sql.bind.expressions.polymorphic import ROWS_OF_TABLES
from shardforge.sql.bind.expressions.user_casts import applied_cast, applied_casts, considered_casts
from shardforge.sql.bind.inheritance import ancestor_types
from shardforge.sql.bind.routines import proc_row
from shardforge.sql.bind.scope import Node, Scope, Shared
from shardforge.sql.bind.tree import (
    ArrayCast,
    Call,
    Case,
    Collated,
    ColumnRef,
    Const,
    Expression,
    FieldSelect,
    IoCast,
    LengthCoercion,
    NullTest,
    Param,
    Placeholder,
    Relabel,
    RowExpr,
)
from shardforge.sql.catalog.collations import collatable
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Column, fields_of
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.functions import registry as functions
from shardforge.sql.pgdata.ctypes import classifies
from shardforge.sql.types import oids
from shardforge.sql.types.registry import (
    UNNAMED,
    coercion,
    format_type,
    is_row_type,
)

IMPLICIT, ASSIGNMENT, EXPLICIT = Coercion.IMPLICIT, Coercion.ASSIGNMENT, Coercion.EXPLICIT
UNTYPED = (Const, Param, Collated)
"""The node classes that can take their type from the context."""

_CASTING_TO_TEXT = frozenset({1285, 1290, 2003, 2004})
"""The polymorphic quote_literal, quote_nullable, textanycat and anytextcat."""

_PASS_THROUGH_TYPES = frozenset(
    {oids.ANY, oids.ANYELEMENT, oids.ANYNONARRAY, oids.ANYCOMPATIBLE, oids.ANYCOMPATIBLENONARRAY}
)


def type_name(scope: Scope, oid: int, typmod: int | None = None) -> str:
    """The SQL name of a type. A table's row type has the table's name."""
    shown = format_type(oid, typmod)
    row = pathways.element_of(oid) or oid
    relation = scope.shared.catalog.row_type(row) if row in ROW_OIDS or shown.startswith(UNNAMED) else None
    return shown if relation is None else relation.name + "[]" * (row != oid)


def cannot_cast(scope: Scope, source: int, target: int, location: int | None = None, *, detail: str = "") -> QueryError:
    """Error 42846, for a conversion that does not exist."""
    message = f"cannot cast type {type_name(scope, source)} to {type_name(scope, target)}"
    return scope.shared.error(message, "42846", location, detail=detail)


def needs_cast(scope: Scope, message: str, location: int | None = None) -> QueryError:
    """Error 42804, for a value that has no assignment cast to the required type."""
    return scope.shared.error(message, "42804", location, hint="You will need to rewrite or cast the expression.")


def array_over(scope: Scope, element: int, location: int | None) -> int:
    """The array type of `element`. Raises: 42704 if there is none, 0A000 for a table's row type."""
    array = array_type_of(element)
    if array:
        return array
    if is_row_type(element):
        raise scope.shared.unsupported(ROWS_OF_TABLES, location)
    raise scope.shared.error(f"could not find array type for data type {type_name(scope, element)}", "42704", location)


def call_function(shared: Shared, oid: int, args: tuple[Expression, ...], location: int | None = None) -> Call:
    """Build a call whose arguments already have the function's declared types."""
    row = pgdata.proc_by_oid(oid)
    assert row is not None, f"pg_proc has {oid}"
    require_implementation(shared, row, location)
    variant = variant_of(shared, row)
    return Call(
        oid, args, row.prorettype, -1, row.proretset, row.provolatile, row.proisstrict, row.proname, variant=variant
    )


def variant_of(shared: Shared, row: pgdata.ProcRow) -> int:
    """`Call.variant` for a function: 0 unless it behaves differently in the reported PostgreSQL version."""
    variant = pgdata.variants_of_18().get(row.oid, 0)
    if not variant:
        return 0
    catalog: CatalogSnapshot | None = shared.catalog
    version = shared.env.postgresql_version if catalog is None else catalog.database.postgresql_version
    return variant if version >= 18 else 0


_implemented: set[int] = set()


def require_implementation(shared: Shared, row: pgdata.ProcRow, location: int | None = None) -> None:
    """Raise 0A000 if the function is not implemented. Require EXECUTE if it belongs to an extension."""
    if row.oid in pgdata.EXTENSION_OIDS:
        shared.env.needs.routine(row.oid)
    if classifies(row.oid, row.prosrc):  # recorded here because every built-in call passes this check
        shared.classifies = True
    if row.oid in _implemented:
        return
    if not functions.is_implemented(row):
        raise shared.unsupported(f"function {functions.signature(row)}", location)
    _implemented.add(row.oid)


def coerce_type(
    scope: Scope,
    expression: Expression,
    target: int,
    typmod: int,
    context: Coercion,
    location: int | None = None,
) -> Expression:
    """Coerce `expression` to `target`. The conversion must exist. The typmod is not enforced here."""
    if expression.type == target or target in _PASS_THROUGH_TYPES:
        return expression
    coerced = _coerced(scope, expression, target, typmod, context, location)
    meanings = scope.shared.env.meanings
    if meanings is not None:
        meanings.conversions.setdefault(id(expression), (expression, coerced))
    return coerced


def _coerced(
    scope: Scope, expression: Expression, target: int, typmod: int, context: Coercion, location: int | None
) -> Expression:
    source = expression.type
    if source == oids.UNKNOWN:
        return _coerce_unknown(scope, expression, target, typmod, location)
    if target in polymorphic.TYPES:
        return expression
    path = pathway(target, source, context, applied_casts(scope.shared))
    if path == pathways.BY_USER:
        return _apply_user_cast(scope, expression, target, context)
    if (target == oids.RECORD and is_row_type(source)) or (
        target == oids.RECORD_ARRAY and is_row_type(pathways.element_of(source))
    ):
        return Relabel(expression, target)
    if source == oids.RECORD and is_row_type(target):
        return _record_to_row(scope, expression, target, context, location)
    if _is_usable_as(scope.shared, expression, target):
        return _as_other_row(scope, expression, target)
    return _convert(scope, expression, target, typmod, path, context, location)


def _coerce_unknown(scope: Scope, expression: Expression, target: int, typmod: int, location: int | None) -> Expression:
    shared = scope.shared
    if isinstance(expression, Const):
        if target in polymorphic.TYPES:
            raise shared.error(f"cannot accept a value of type {format_type(target)}", "0A000", location)
        site = shared.literals.get(id(expression))
        if site is not None:
            location = site[1]
        return read_literal(shared, expression.value, target, typmod, location)
    if isinstance(expression, Param):
        kept = shared.env.kept_literals
        if kept is not None and (target in REG_TYPES or (target == oids.INTERVAL and typmod >= 0)):
            kept.add(expression.index)
        return _type_parameter(shared, expression, target, location)
    if isinstance(expression, Relabel):
        return _coerce_unknown(scope, expression.arg, target, typmod, location)
    if isinstance(expression, Collated):
        made = coerce_type(scope, expression.arg, target, typmod, IMPLICIT, location)
        return replace(expression, arg=made, type=made.type, typmod=made.typmod) if collatable(target) else made
    return IoCast(expression, target)


def _type_parameter(shared: Shared, param: Param, target: int, location: int | None) -> Param:
    types = shared.env.parameter_types
    known = types[param.index]
    if known in (None, 0, oids.UNKNOWN):
        types[param.index] = target
    elif known != target:
        raise shared.error(
            f"inconsistent types deduced for parameter ${param.index + 1}",
            "42P08",
            shared.parameter_sites.get(param.index),
            detail=f"{format_type(known or 0)} versus {format_type(target)}",
        )
    shared.untyped.pop(id(param), None)
    return Param(param.index, target)


def _is_usable_as(shared: Shared, value: Expression, target: int) -> bool:
    """Whether a table's row can be used as the row type `target`, as a child's row can for its parent's.

    This also lets a stored CHECK keep calling its function in a table created with LIKE, and in a detached partition.
    """
    is_own = shared.definition.is_expression and isinstance(value, RowExpr) and value.whole
    return (is_own and shared.is_stored and is_row_type(target)) or target in ancestor_types(shared.catalog, value.type)


def _as_other_row(scope: Scope, row: Expression, target: int) -> Expression:
    """Convert a row to another row type, matching columns by name. Raises: 42846."""
    shared = scope.shared
    source_row, target_row = (shared.catalog.row_type(oid) for oid in (row.type, target))
    assert target_row is not None, "a table's row type"
    if isinstance(row, RowExpr):
        parts = {
            name: (position, arg.type, arg.typmod)
            for position, (name, arg) in enumerate(zip(row.names, row.args, strict=True))
        }
    else:
        assert source_row is not None, "a table's row type"
        parts = {c.name: (position, c.type_oid, c.typmod) for position, c in enumerate(fields_of(source_row))}

    def field(column: Column) -> Expression:
        value = field_of(shared, row, *parts[column.name]) if column.name in parts else None
        converted = None if value is None else coerce_to_target(scope, value, column.type_oid, -1, IMPLICIT)
        if converted is None:
            raise cannot_cast(scope, row.type, target)
        return converted

    args = tuple(map(field, fields_of(target_row)))
    stays_whole = shared.env.keep_conversions and isinstance(row, RowExpr) and row.whole
    converted = RowExpr(args, tuple(column.name for column in fields_of(target_row)), target, whole=stays_whole)
    return converted if isinstance(row, RowExpr) else Case(((NullTest(row, negated=True), converted),), None, target)


def _record_to_row(
    scope: Scope, expression: Expression, target: int, context: Coercion, location: int | None
) -> Expression:
    """Convert a `record` whose fields are known when the statement is bound. Raises: 42846 for any other."""
    relation, variables = scope.shared.catalog.row_type(target), scope.shared.env.variables
    match expression:
        case Relabel(arg=typed):  # in PostgreSQL, a row that is cast to `record` keeps its type
            if (coerced := coerce_to_target(scope, typed, target, -1, context, location)) is None:
                raise cannot_cast(scope, typed.type, target, location)
            return coerced
        case Case(whens=[(_, row)]) if id(row) in scope.shared.outer_joined_rows:
            expression = row  # an unmatched row becomes a row of NULLs, as in PostgreSQL
        case Param(index=index) if variables is not None:
            fields = variables.fields(index, scope.shared.catalog) or ()
            values = tuple(FieldSelect(expression, at, field[1], field[2]) for at, field in enumerate(fields))
            held = _record_to_row(scope, RowExpr(values, tuple(one[0] for one in fields)), target, context, location)
            return Case(((NullTest(expression, negated=True), held),), None, target)
    if not isinstance(expression, RowExpr) or relation is None:
        raise cannot_cast(scope, oids.RECORD, target, location)
    given, count = expression.args, len(scope.shared.definition.columns(relation))
    has_too_many = len(given) > count
    if has_too_many or (len(given) < count and not scope.shared.is_stored):  # the type may have gained columns since
        detail = "Input has too many columns." if has_too_many else "Input has too few columns."
        raise cannot_cast(scope, oids.RECORD, target, location, detail=detail)
    args = []
    for number, (column, value) in enumerate(by_column(scope.shared, relation, given), 1):
        arg = value or Const(None, column.type_oid, column.typmod)
        coerced = coerce_to_target(scope, arg, column.type_oid, column.typmod, context, location)
        if coerced is None:
            type_pair = f"{type_name(scope, arg.type)} to {type_name(scope, column.type_oid)}"
            detail = f"Cannot cast type {type_pair} in column {number}."
            raise cannot_cast(scope, oids.RECORD, target, location, detail=detail)
        args.append(coerced)
    return RowExpr(tuple(args), tuple(c.name for c in fields_of(relation)), target)


def _convert(
    scope: Scope,
    expression: Expression,
    target: int,
    typmod: int,
    path: pathways.Pathway,
    context: Coercion,
    location: int | None,
) -> Expression:
    if path.kind == "relabel":
        if isinstance(expression, Const) and not scope.shared.env.keep_conversions:
            return Const(expression.value, target)
        return Relabel(expression, target)
    if path.kind == "io":
        return IoCast(expression, target)
    if path.kind == "function":
        return _by_function(scope, expression, target, typmod, path.function, context, location)
    if path.kind == "array":
        source_element, element = pathways.element_of(expression.type), pathways.element_of(target)
        inner = coerce_type(scope, Placeholder(source_element), element, typmod, context, location)
        return ArrayCast(expression, inner, target)
    raise AssertionError(f"no conversion from {expression.type} to {target}")


def _by_function(
    scope: Scope,
    expression: Expression,
    target: int,
    typmod: int,
    function: int,
    context: Coercion,
    location: int | None,
) -> Expression:
    row = pgdata.proc_by_oid(function)
    assert row is not None, f"pg_proc has {function}"
    args: list[Expression] = [expression]
    if row.pronargs >= 2:
        args.append(Const(typmod, oids.INT4))
    if row.pronargs >= 3:
        args.append(Const(context == EXPLICIT, oids.BOOL))
    folded = None if scope.shared.env.keep_conversions else _folded(row, args, target)
    if folded is not None:
        return folded
    call = call_function(scope.shared, function, tuple(args), location)
    if target in RANGE_OIDS:
        return replace(call, type=target)
    return Relabel(call, target) if call.type != target else call


def _folded(row: pgdata.ProcRow, args: Sequence[Expression], target: int) -> Const | None:
    """Constant-fold an immutable conversion. None if that is not possible, or if it fails (it might never run)."""
    if row.provolatile != "i" or not row.proisstrict:
        return None
    values = [arg.value for arg in args if isinstance(arg, Const)]
    if len(values) < len(args):
        return None
    if None in values:
        return Const(None, target)
    found = functions.implementation(row)
    if found is None or found.needs_context:
        return None
    try:
        return Const(found.call(*values), target)
    except DatabaseError:
        return None


def coerce_typmod(expression: Expression, typmod: int, context: Coercion, scope: Scope) -> Expression:
    """Apply a type modifier, such as a length limit, to `expression`."""
    if typmod < 0 or expression.typmod == typmod:
        return expression
    target = expression.type
    element = pathways.element_of(target)
    if element:
        if coercion(element, typmod, context == EXPLICIT) is None:
            return expression
        inner = LengthCoercion(Placeholder(element), element, typmod, context == EXPLICIT)
        return ArrayCast(expression, inner, target, typmod)
    apply = coercion(target, typmod, context == EXPLICIT)
    if apply is None:
        return expression
    if isinstance(expression, Const) and not scope.shared.env.keep_conversions:
        if expression.value is None:
            return Const(None, target, typmod)
        try:
            return Const(apply(expression.value), target, typmod)
        except DatabaseError:
            pass  # Raise the error only if the expression is evaluated.
    return LengthCoercion(expression, target, typmod, context == EXPLICIT)


def _apply_user_cast(scope: Scope, expression: Expression, target: int, context: Coercion) -> Expression:
    found = applied_cast(scope.shared, (expression.type, target), context)
    assert found is not None, "the caller has found it"
    if found.value != "f":
        is_relabel = found.value == "b" and kind_of(expression.type) == kind_of(target)  # json is not stored as text is
        return Relabel(expression, target) if is_relabel else IoCast(expression, target)
    row = proc_row(scope.shared, found.oid)
    assert row is not None, "a function is not dropped without its casts and their users"
    if _is_usable_as(scope.shared, expression, row.proargtypes[0]):
        expression = coerce_type(scope, expression, row.proargtypes[0], -1, IMPLICIT)
    args = (expression, Const(-1, oids.INT4), Const(context == EXPLICIT, oids.BOOL))[: len(row.proargtypes)]
    if row.oid < FIRST_USER_OID:
        return call_function(scope.shared, row.oid, args)
    scope.shared.env.needs.routine(row.oid)
    effects = scope.shared.effects_of(row.oid)
    return Call(
        row.oid, args, row.prorettype, -1, False, row.provolatile, row.proisstrict, row.proname, effects=effects
    )


def with_user_text_casts(scope: Scope, function: int, args: list[Expression]) -> list[Expression]:
    """Apply user-defined casts to text to the arguments of a function in `_CASTING_TO_TEXT`.

    Such a function converts its arguments to text internally, and would ignore those casts.
    """
    if function not in _CASTING_TO_TEXT:
        return args
    casts = applied_casts(scope.shared)
    return [
        _apply_user_cast(scope, arg, oids.TEXT, EXPLICIT)
        if pathway(oids.TEXT, arg.type, EXPLICIT, casts) == pathways.BY_USER
        else arg
        for arg in args
    ]


def cast_explicitly(scope: Scope, value: Expression, target: int, typmod: int, location: int | None) -> Expression:
    """Convert a value as CAST does. Raises: 42846 if there is no such cast."""
    coerced = coerce_to_target(scope, value, target, typmod, EXPLICIT, location)
    if coerced is None:
        raise cannot_cast(scope, value.type, target, location)
    return coerced


def coerce_to_target(
    scope: Scope,
    expression: Expression,
    target: int,
    typmod: int,
    context: Coercion,
    location: int | None = None,
) -> Expression | None:
    """`expression` as `target` with its modifier, or None when there is no such conversion."""
    if expression.type == target:
        return coerce_typmod(expression, typmod, context, scope)
    is_possible = can_coerce(expression.type, target, applied_casts(scope.shared), context)
    if not is_possible and not _is_usable_as(scope.shared, expression, target):
        fits = target in polymorphic.TYPES and polymorphic.consistent((expression.type,), (target,), None)
        return expression if fits else None
    coerced = coerce_type(scope, expression, target, typmod, context, location)
    return coerce_typmod(coerced, typmod, context, scope)


def bind_condition(scope: Scope, node: Node, clause: str, construct: str) -> Expression:
    """Bind the condition of a clause. `construct` names it in errors."""
    return coerce_boolean(scope, bind_in(scope, node, clause), construct, location_of(node))


def coerce_boolean(scope: Scope, expression: Expression, construct: str, location: int | None) -> Expression:
    """Coerce a condition to boolean. It must not return a set."""
    return coerce_to_specific(scope, expression, oids.BOOL, construct, location)


def coerce_to_specific(
    scope: Scope, expression: Expression, target: int, construct: str, location: int | None
) -> Expression:
    """Coerce the operand of a construct that accepts one type, such as LIMIT. It must not return a set."""
    if expression.type != target:
        coerced = coerce_to_target(scope, expression, target, -1, ASSIGNMENT, location)
        if coerced is None:
            raise scope.shared.error(
                f"argument of {construct} must be type {type_name(scope, target)}, not type "
                + type_name(scope, expression.type),
                "42804",
                location,
            )
        expression = coerced
    if returns_set(expression):
        raise scope.shared.error(f"argument of {construct} must not return a set", "42804", location)
    return expression


def returns_set(expression: Expression) -> bool:
    """Whether the expression itself is a set-returning call."""
    return isinstance(expression, Call) and expression.retset


def resolve_polymorphic(
    scope: Scope, actual: Sequence[int], declared: Sequence[int], result: int, location: int | None
) -> tuple[tuple[int, ...], int]:
    """The types that a call's arguments must be coerced to, and its result type. Raises: 42804."""
    try:
        return polymorphic.enforce(actual, declared, result, considered_casts(scope.shared))
    except QueryError as error:
        error.position = error.position or scope.shared.position(location)
        raise


def choose_common_type(
    scope: Scope,
    expressions: Sequence[Expression],
    construct: str,
    locations: Sequence[int | None],
) -> int:
    """The common type of a construct's parts. Raises 42804 when there is none."""
    found = common_type([e.type for e in expressions], considered_casts(scope.shared))
    if isinstance(found, int):
        return found
    left, right = found
    at = next((loc for e, loc in zip(expressions, locations, strict=False) if e.type == right), None)
    raise scope.shared.error(
        f"{construct} types {type_name(scope, left)} and {type_name(scope, right)} cannot be matched",
        "42804",
        at,
    )


def coerce_to_common(
    scope: Scope, expression: Expression, target: int, construct: str, location: int | None
) -> Expression:
    """Coerce one part of a construct to the common type."""
    if expression.type == target:
        return expression
    if not can_coerce(expression.type, target, considered_casts(scope.shared)):
        raise scope.shared.error(
            f"{construct} could not convert type {type_name(scope, expression.type)} to " + type_name(scope, target),
            "42846",
            location,
        )
    return coerce_type(scope, expression, target, -1, IMPLICIT, location)


def common_typmod(expressions: Sequence[Expression], target: int) -> int:
    """The typmod that all expressions share, if they all already have the type `target`; else -1."""
    first = expressions[0].typmod
    if first >= 0 and all(e.type == target and e.typmod == first for e in expressions):
        return first
    return -1


def resolve_unknown(scope: Scope, expression: Expression, location: int | None) -> Expression:
    """Coerce an untyped expression to text."""
    if expression.type != oids.UNKNOWN:
        return expression
    return coerce_type(scope, expression, oids.TEXT, -1, IMPLICIT, location)


def or_with_texts[T](scope: Scope, values: Sequence[Expression], call: Callable[[list[Expression]], T]) -> T:
    """Bind a call. If that fails in a stored definition, retry with each collated literal as text.

    Releases up to 0.6.0 stored calls such as `to_jsonb('a' COLLATE "C")`, which PostgreSQL rejects.
    """
    try:
        return call(list(values))
    except DatabaseError as error:
        if not scope.shared.is_stored:
            raise
        texts = [resolve_unknown(scope, one, None) if isinstance(one, Collated) else one for one in values]
        if all(map(is_, texts, values)):
            raise
        try:
            return call(texts)
        except DatabaseError:
            raise error from None


def field_of(shared: Shared, expression: Expression, offset: int, type_oid: int, typmod: int) -> Expression:
    """Select a field of a row value. For a row constructor, return its item, unless that changes the collation.

    Text that will be stored keeps the constructor, because it depends on the row's type and on the other items.
    """
    if isinstance(expression, RowExpr):
        part = expression.args[offset]
        if shared.env.keep_conversions and not expression.whole and part.type != oids.UNKNOWN:
            return FieldSelect(expression, offset, type_oid, typmod)
        row = shared.catalog.row_type(expression.type) if collatable(type_oid) and shared.catalog is not None else None
        declared = "" if row is None else fields_of(row)[offset].collation
        if isinstance(part, ColumnRef) and shared.collations.get(part.column) == declared:
            return part
        if row is None or not (declared or shared.by_language):
            return part
    return FieldSelect(expression, offset, type_oid, typmod)


def named_field(shared: Shared, row: Expression, offset: int, type_oid: int, typmod: int) -> Expression:
    """Select a field by name, and record the dependency in a new definition."""
    found = shared.recorded_row(row)
    if found is not None:
        shared.definition.record_use(found.id, fields_of(found)[offset].id)
        if (lost := shared.lost_fields.get((shared.definition, row.type, offset))) is not None:
            read_literal(shared, lost, type_oid, typmod, None)  # raises the field's parse error; NULL would be wrong
    return field_of(shared, row, offset, type_oid, typmod)
