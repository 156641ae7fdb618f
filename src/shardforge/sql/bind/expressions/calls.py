"""Binds function calls: resolves the function, reorders arguments, adds defaults and collects VARIADIC arguments.

Source: PostgreSQL 15, src/backend/parser/parse_func.c (ParseFuncOrColumn).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

from shardforge.errors import QueryError
from shardforge.sql.bind.definitions import stored_expression
from shardforge.sql.bind.dispatch import bind, binds, location_of
from shardforge.sql.bind.expressions.casts import (
    EXPLICIT,
    IMPLICIT,
    array_over,
    coerce_to_target,
    coerce_type,
    named_field,
    or_with_texts,
    require_implementation,
    resolve_polymorphic,
    type_name,
    variant_of,
    with_user_text_casts,
)
from shardforge.sql.bind.expressions.coercion import category, element_of, pathway
from shardforge.sql.bind.expressions.collation import COLLATION_FOR
from shardforge.sql.bind.expressions.declared_domains import with_domain_argument, with_polymorphic_domain
from shardforge.sql.bind.expressions.domains import converted_to_domain, in_parameter_domains
from shardforge.sql.bind.expressions.overloads import check_function
from shardforge.sql.bind.expressions.range_calls import range_constructor
from shardforge.sql.bind.expressions.resolution import Ambiguous, FunctionCandidate, Missing, has_exact_function
from shardforge.sql.bind.expressions.rows import known_fields
from shardforge.sql.bind.placement import check_set_returning
from shardforge.sql.bind.query.sorting import require_order
from shardforge.sql.bind.routines import record_call, resolve
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.tree import ArrayExpr, Call, Expression, Param
from shardforge.sql.bind.typenames import domain_base_type, lookup_type, record_type, strings
from shardforge.sql.catalog.bindings import Sort
from shardforge.sql.catalog.descriptors import DOMAIN_OIDS, FIRST_USER_OID
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.pgdata import is_newer
from shardforge.sql.types import oids
from shardforge.sql.types.registry import is_row_type


@dataclass(slots=True)
class Arguments:
    """A call's arguments as written: positional ones, then named ones."""

    values: list[Expression]
    locations: list[int | None]
    names: tuple[str, ...] = ()
    variadic: bool = False
    types: tuple[int, ...] = field(init=False)

    def __post_init__(self) -> None:
        self.types = tuple(value.type for value in self.values)


def bind_arguments(scope: Scope, node: Node) -> Arguments:
    """The arguments of a FuncCall node."""
    values: list[Expression] = []
    locations: list[int | None] = []
    names: list[str] = []
    for item in node.get("args", []):
        named = item.get("NamedArgExpr")
        if named is not None:
            if named["name"] in names:
                raise scope.shared.error(
                    f'argument name "{named["name"]}" used more than once',
                    "42601",
                    named.get("location", 0),
                )
            names.append(named["name"])
            item = named["arg"]
        elif names:
            raise scope.shared.error("positional argument cannot follow named argument", "42601", location_of(item))
        value = bind(scope, item)
        if value.type == oids.VOID and isinstance(value, Param) and named is None:
            continue  # the JDBC driver sends a void parameter for each OUT parameter
        values.append(value)
        locations.append(location_of(item))
    return Arguments(values, locations, tuple(names), bool(node.get("func_variadic")))


def find_function(
    scope: Scope,
    name: Sequence[str],
    types: tuple[int, ...],
    arguments: Arguments,
    location: int,
    word: str = "function",
) -> FunctionCandidate:
    """The function for these types. Raises 42883 or 42725."""
    _check_schema(scope, name, location)
    scope.shared.use_schema(name)
    found = resolve(scope, name, types, arguments.names, expand=not arguments.variadic)
    if not arguments.names and _is_overridable(found):
        constructor = range_constructor(scope, name, types, expand=not arguments.variadic)
        if constructor is not None:
            return constructor
    if not isinstance(found, FunctionCandidate):
        raise _no_function_error(scope, name, types, arguments, found, location, word)
    record_call(scope.shared, found, name, types, arguments.names, expand=not arguments.variadic)
    return found


def _is_overridable(found: FunctionCandidate | Ambiguous | Missing) -> bool:
    """Whether a field selection or a range constructor takes precedence over `found`.

    It does if no single function matches, or if the match is newer than PostgreSQL 15.
    """
    return not isinstance(found, FunctionCandidate) or is_newer(found.row.oid)


def _check_schema(scope: Scope, name: Sequence[str], location: int) -> None:
    if (
        len(name) > 1
        and not scope.shared.definition.is_fixed
        and name[-2] not in ("pg_catalog", "pg_temp")
        and scope.shared.catalog.schema_by_name(name[-2]) is None
    ):
        raise scope.shared.error(f'schema "{name[-2]}" does not exist', "3F000", location)


def signature(scope: Scope, name: Sequence[str], types: Sequence[int], names: Sequence[str]) -> str:
    """A call as PostgreSQL's errors show it: name(type, label => type)."""
    labels = [""] * (len(types) - len(names)) + [f"{label} => " for label in names]
    shown = ", ".join(label + type_name(scope, oid) for label, oid in zip(labels, types, strict=True))
    return f"{'.'.join(name)}({shown})"


def _no_function_error(
    scope: Scope,
    name: Sequence[str],
    types: Sequence[int],
    arguments: Arguments,
    found: Ambiguous | Missing,
    location: int,
    word: str,
) -> QueryError:
    shown = signature(scope, name, types, arguments.names)
    if isinstance(found, Ambiguous):
        return scope.shared.error(
            f"{word} {shown} is not unique",
            "42725",
            location,
            hint=f"Could not choose a best candidate {word}. You might need to add explicit type casts.",
        )
    return scope.shared.error(
        f"{word} {shown} does not exist",
        "42883",
        location,
        hint=f"No {word} matches the given name and argument types. You might need to add explicit type casts.",
    )


def _as_cast(scope: Scope, name: Sequence[str], arguments: Arguments, location: int) -> Expression | None:
    """Bind `typename(arg)` as a cast, if no function matches exactly and the cast needs no function."""
    if len(arguments.values) != 1 or arguments.names or arguments.variadic:
        return None
    if has_exact_function(name[-1], arguments.types, (), True):
        return None
    try:
        target, written = lookup_type(scope.shared, list(name), location)
    except QueryError:
        return None
    if len(name) == 1 and _is_temporary(scope, target):
        return None
    if target not in DOMAIN_OIDS and is_row_type(target) and not scope.shared.is_stored:
        return None  # releases up to 0.6.0 stored such calls as casts
    made = _cast_by_call(scope, target, written, arguments, location)
    if made is not None:
        record_type(scope.shared, name, target)
    return made


def _cast_by_call(scope: Scope, target: int, written: str, arguments: Arguments, location: int) -> Expression | None:
    if target in DOMAIN_OIDS:
        return _as_domain(scope, target, written, arguments, location)
    (source,) = arguments.types
    if source != oids.UNKNOWN:
        path = pathway(target, source, EXPLICIT, None)
        if path.kind == "io":
            if (source == oids.RECORD or is_row_type(source)) and category(target) == "S":
                return None
        elif not path.is_binary:
            return None
    return coerce_to_target(scope, arguments.values[0], target, -1, EXPLICIT, arguments.locations[0])


def _is_temporary(scope: Scope, type_oid: int) -> bool:
    """Whether a type is temporary. `name(arg)` must not cast to such a type, or it could shadow a trusted function."""
    catalog: CatalogSnapshot | None = scope.shared.catalog  # stored text can be bound without a catalog
    if catalog is None or (found := catalog.type_by_id(type_oid)) is None:
        return False
    schema = catalog.schema_by_id(found.schema_id)
    return schema is not None and bool(schema.temporary_session)


def _as_domain(scope: Scope, domain: int, name: str, arguments: Arguments, location: int) -> Expression | None:
    below = domain_base_type(scope.shared.catalog, domain, name, array=False)
    made = coerce_to_target(scope, arguments.values[0], below.oid, below.typmod, EXPLICIT, location)
    return None if made is None else converted_to_domain(scope, made, domain)


def call_on_row(scope: Scope, row: Expression, name: str, location: int | None) -> Expression | None:
    """Bind `row.name` as `name(row)`, for a row without such a column. None if there is no such function."""
    found = resolve(scope, (name,), (row.type,), (), expand=True)
    if not isinstance(found, FunctionCandidate) or found.row.prokind != "f":
        return None
    record_call(scope.shared, found, (name,), (row.type,), (), expand=True)
    return make_call(scope, found, Arguments([row], [location]), location)


def _as_field(scope: Scope, name: Sequence[str], arguments: Arguments) -> Expression | None:
    """Bind `name(row)` as `row.name`, if no function matches."""
    if len(name) != 1 or len(arguments.values) != 1 or not is_row_type(arguments.types[0]):
        return None
    (row,) = arguments.values
    for offset, (field_name, type_oid, typmod) in enumerate(known_fields(scope.shared, row) or ()):
        if field_name == name[0]:
            function = resolve(scope, name, arguments.types, (), expand=True)
            definition = scope.shared.definition
            is_field = _is_overridable(function) or (
                definition.is_fixed and not definition.recall(Sort.FUNCTION, name, arguments.types)
            )
            return named_field(scope.shared, row, offset, type_oid, typmod) if is_field else None
    return None


@binds("FuncCall")
def _bind_call(scope: Scope, node: Node) -> Expression:
    from shardforge.sql.bind.expressions.aggregates import bind_ordered_set

    name = strings(node["funcname"])
    location = node.get("location", 0)
    if node.get("agg_within_group"):
        return bind_ordered_set(scope, node, name, location)
    given = bind_arguments(scope, node)

    def called(values: list[Expression]) -> Expression:
        return _call_with(scope, node, name, Arguments(values, given.locations, given.names, given.variadic))

    return or_with_texts(scope, given.values, called)


def _call_with(scope: Scope, node: Node, name: Sequence[str], arguments: Arguments) -> Expression:
    from shardforge.sql.bind.expressions.aggregates import bind_aggregate
    from shardforge.sql.bind.expressions.windows import bind_window_call

    over, location = node.get("over"), node.get("location", 0)
    plain = not ("over" in node or "agg_star" in node or "agg_distinct" in node)
    if plain and not node.get("agg_order") and not node.get("agg_filter"):
        other = _as_cast(scope, name, arguments, location) or _as_field(scope, name, arguments)
        if other is not None:
            return other
    found = find_function(scope, name, arguments.types, arguments, location)
    check_function(scope, name, found, arguments.values, arguments.names, expand=not arguments.variadic)
    if scope.shared.env.meanings is not None:
        scope.shared.env.meanings.functions[id(node)] = found
    kind = found.row.prokind
    if kind == "p":
        raise scope.shared.error(
            f"{signature(scope, name, arguments.types, arguments.names)} is a procedure",
            "42809",
            location,
            hint="To call a procedure, use CALL.",
        )
    if kind == "a":
        if over is not None:
            return bind_window_call(scope, node, found, arguments, location)
        return bind_aggregate(scope, node, found, arguments, location)
    qualified_name = ".".join(name)
    refuse_aggregate_clauses(scope, node, allowed=("agg_filter", "agg_star") if kind == "w" else ())
    if kind == "w":
        if over is None:
            raise scope.shared.error(f"window function {qualified_name} requires an OVER clause", "42809", location)
        return bind_window_call(scope, node, found, arguments, location)
    if over is not None:
        raise scope.shared.error(
            f"OVER specified, but {qualified_name} is not a window function nor an aggregate function",
            "42809",
            location,
        )
    return with_domain_argument(scope, make_call(scope, found, arguments, location))


def refuse_aggregate_clauses(scope: Scope, node: Node, allowed: Collection[str] = ()) -> None:
    """Raises: 42809 for clauses that only an aggregate call can have."""
    qualified_name = ".".join(strings(node["funcname"]))
    for key, word in (
        ("agg_star", f"{qualified_name}(*)"),
        ("agg_distinct", "DISTINCT"),
        ("agg_order", "ORDER BY"),
        ("agg_filter", "FILTER"),
    ):
        if node.get(key) and key not in allowed:
            message = f"{word} specified, but {qualified_name} is not an aggregate function"
            raise scope.shared.error(message, "42809", node.get("location", 0))


def make_call(scope: Scope, found: FunctionCandidate, arguments: Arguments, location: int | None) -> Call:
    """Build a call of an ordinary function, as opposed to an aggregate or a window function."""
    row = found.row
    if row.oid < FIRST_USER_OID:
        require_implementation(scope.shared, row, location)
    if row.oid == COLLATION_FOR:
        scope.shared.by_language = True  # so that the collation pass runs
    elif row.oid >= FIRST_USER_OID:
        scope.shared.note_routine(row.oid)
    args, result = complete_arguments(scope, found, arguments, location)
    if row.proname == "array_sort" and is_newer(row.oid):
        require_order(scope, element_of(result), location, comparison=True)
    if row.proretset:
        check_set_returning(scope, location)
    call = Call(
        row.oid,
        args,
        result,
        -1,
        row.proretset,
        row.provolatile,
        row.proisstrict,
        row.proname,
        spread=arguments.variadic and row.provariadic == oids.ANY,
        variadic=row.oid >= FIRST_USER_OID and (arguments.variadic or row.provariadic != 0),
        variant=variant_of(scope.shared, row),
        effects=scope.shared.effects_of(row.oid),
    )
    return with_polymorphic_domain(scope, call)


def complete_arguments(
    scope: Scope, found: FunctionCandidate, arguments: Arguments, location: int | None
) -> tuple[tuple[Expression, ...], int]:
    """Reorder and coerce the arguments, add defaults and collect VARIADIC ones. Returns (arguments, result type)."""
    row = found.row
    values, locations = _ordered_arguments(scope, found, arguments)
    declared = found.types if found.spread else row.proargtypes
    target_types, result = resolve_polymorphic(scope, [v.type for v in values], declared, row.prorettype, location)
    coerced = [
        value if value.type == target else coerce_type(scope, value, target, -1, IMPLICIT, at)
        for value, target, at in zip(values, target_types, locations, strict=True)
    ]
    if found.spread and row.provariadic != oids.ANY:
        coerced = _pack_variadic(scope, coerced, found.spread, location)
    elif arguments.variadic and row.provariadic == oids.ANY and not element_of(coerced[-1].type):
        raise scope.shared.error("VARIADIC argument must be an array", "42804", locations[-1])
    return tuple(in_parameter_domains(scope, row.oid, with_user_text_casts(scope, row.oid, coerced))), result


def _ordered_arguments(
    scope: Scope, found: FunctionCandidate, arguments: Arguments
) -> tuple[list[Expression], list[int | None]]:
    if found.spread or (not found.defaults and not arguments.names):
        return arguments.values, arguments.locations
    values: list[Expression] = []
    locations: list[int | None] = []
    first_default = found.row.pronargs - found.row.pronargdefaults
    for position, argument_index in enumerate(found.order):
        if argument_index >= 0:
            values.append(arguments.values[argument_index])
            locations.append(arguments.locations[argument_index])
            continue
        scope.shared.silent += 1
        try:
            default = bind(scope, stored_expression(found.row.defaults[position - first_default]))
        finally:
            scope.shared.silent -= 1
        values.append(default)
        locations.append(None)
    return values, locations


def _pack_variadic(scope: Scope, values: list[Expression], spread: int, location: int | None) -> list[Expression]:
    fixed, rest = values[:-spread], values[-spread:]
    array_type = array_over(scope, rest[0].type, location)
    return [*fixed, ArrayExpr(tuple(rest), array_type)]


@binds("NamedArgExpr")
def _bind_named_argument(scope: Scope, node: Node) -> Expression:
    """Only a call with WITHIN GROUP binds its arguments one by one, and its sort keys follow them."""
    raise scope.shared.error("positional argument cannot follow named argument", "42601", node.get("location", 0))
