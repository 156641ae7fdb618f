"""Implements CREATE, ALTER and DROP for functions and procedures.

Source: PostgreSQL 15, src/backend/commands/functioncmds.c, src/backend/catalog/pg_proc.c (ProcedureCreate).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from msgspec.structs import replace

from shardforge.encoding.letters import ascii_lower
from shardforge.errors import QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.bind import resolve_type_name
from shardforge.sql.bind.dispatch import bind_in, location_of
from shardforge.sql.bind.expressions.casts import ASSIGNMENT, IMPLICIT, coerce_to_target
from shardforge.sql.bind.expressions.polymorphic import TYPES as POLYMORPHIC
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.bind.typenames import WrittenType
from shardforge.sql.catalog.descriptors import Routine
from shardforge.sql.catalog.expressions.contexts import ExpressionContext
from shardforge.sql.catalog.routine_parts import Parameter
from shardforge.sql.catalog.routines import INPUT_MODES, OUTPUT_MODES, inputs, outputs
from shardforge.sql.catalog.snapshot import real_schema_name
from shardforge.sql.ddl.command_names import command_name
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.expressions import environment, require_schemas, stores_bindings
from shardforge.sql.ddl.extensions.guards import check_reusable
from shardforge.sql.ddl.names import (
    checked_name,
    lookup_name,
    schema_or_temporary,
    split_name,
    sql_words,
    strings,
)
from shardforge.sql.ddl.routines.bodies import with_bindings
from shardforge.sql.ddl.set_clauses import check_named_objects, is_locked, stored_setting
from shardforge.sql.ddl.usertypes.common import shown_type
from shardforge.sql.parse import deparse_expression, deparse_statement
from shardforge.sql.parse.options import options_by_name
from shardforge.sql.routines.compilation import Types
from shardforge.sql.routines.python import PYTHON, switched_off
from shardforge.sql.routines.symbols import SYMBOL_LANGUAGES, call_of, symbol_named
from shardforge.sql.routines.validation import validate
from shardforge.sql.stored.expressions import NewExpression
from shardforge.sql.stored.former.writer import former_text
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type

LANGUAGES: Final = ("sql", "plpgsql", PYTHON, *SYMBOL_LANGUAGES)
_MODES: Final = {
    "FUNC_PARAM_IN": "i",
    "FUNC_PARAM_DEFAULT": "i",
    "FUNC_PARAM_OUT": "o",
    "FUNC_PARAM_INOUT": "b",
    "FUNC_PARAM_VARIADIC": "v",
    "FUNC_PARAM_TABLE": "t",
}
_VOLATILITY: Final = {"immutable": "i", "stable": "s", "volatile": "v"}
_PARALLEL: Final = {"safe": "s", "restricted": "r", "unsafe": "u"}
_PROCEDURE_OPTIONS: Final = ("as", "language", "security", "set", "transform")
_KINDS: Final = {"OBJECT_FUNCTION": "f", "OBJECT_PROCEDURE": "p", "OBJECT_ROUTINE": "fpa", "OBJECT_AGGREGATE": "a"}


# ---- CREATE --------------------------------------------------------------------------------------


def type_of(ddl: Ddl, node: Node) -> int:
    """Like `written_type`, but returns only the oid. For a domain, that is the base type's."""
    return written_type(ddl, node).oid


def written_type(ddl: Ddl, node: Node) -> WrittenType:
    """Resolve the type of a parameter or result, including `column%TYPE`. Raises: 42704."""
    plain = {key: value for key, value in node.items() if key not in ("setof", "pct_type")}
    if node.get("pct_type"):
        names = strings(node["names"])
        found = Types(environment(ddl), ()).column_type(names)
        ddl.notice(f"type reference {'.'.join(names)}%TYPE converted to {format_type(found.oid)}")
        return WrittenType(found.oid, found.typmod, found.domain)
    lookup_name(ddl, strings(node["names"]))
    return resolve_type_name(plain, environment(ddl))


def _default(ddl: Ddl, node: Node, type_oid: int) -> str:
    """Bind a parameter's default and return its stored text. Raises: 42P10, 42804."""
    scope = Scope(Shared(environment(ddl, keep_conversions=True)))
    new = NewExpression(node, ExpressionContext(None, type_oid if stores_bindings(ddl) else 0))
    bound = bind_in(scope, new.node, "default")
    with scope.shared.within(*new.node.values()):
        coerced = coerce_to_target(scope, bound, type_oid, -1, ASSIGNMENT, location_of(node))
    if coerced is None:
        raise QueryError(
            f"argument of DEFAULT must be type {format_type(type_oid)}, not type {format_type(bound.type)}", "42804"
        )
    # Do not store a built-in implicit cast, because PostgreSQL does not show one. Each call applies the cast to the
    # default, as it does to any argument.
    is_built_in = (bound.type, type_oid) not in ddl.catalog.routines.casts
    is_implicit = bound.type != oids.UNKNOWN and coerce_to_target(scope, bound, type_oid, -1, IMPLICIT) is not None
    if not stores_bindings(ddl):
        return former_text(bound if is_built_in and is_implicit else coerced, {})
    if not (is_built_in and is_implicit):
        new.assign(type_oid)
    return new.stored(ddl.catalog, coerced)


def parameters_of(ddl: Ddl, items: list[Node], *, procedure: bool) -> tuple[Parameter, ...]:
    """Parse and validate a parameter list. Raises: 42P13."""
    parameters: list[Parameter] = []
    for item in items:
        node = item["FunctionParameter"]
        mode, name = _MODES[node["mode"]], node.get("name", "")
        type_oid, _, domain = written_type(ddl, node["argType"])
        if node["argType"].get("setof"):
            raise QueryError("functions cannot accept set arguments", "42P13")
        if any(p.mode == "v" and mode in INPUT_MODES for p in parameters):
            raise QueryError("VARIADIC parameter must be the last input parameter", "42P13")
        if procedure and any(p.mode == "v" for p in parameters):
            raise QueryError("VARIADIC parameter must be the last parameter", "42P13")
        same = [p for p in parameters if name and p.name == name]
        if any((p.mode in INPUT_MODES) == (mode in INPUT_MODES) or "b" in (p.mode, mode) for p in same):
            raise QueryError(f'parameter name "{name}" used more than once', "42P13")
        default = None
        if "defexpr" in node:
            if mode not in INPUT_MODES:
                raise QueryError("only input parameters can have default values", "42P13")
            default = _default(ddl, node["defexpr"], type_oid)
        elif mode in INPUT_MODES and mode != "v" and any(p.default is not None for p in parameters):
            raise QueryError("input parameters after one with a default value must also have defaults", "42P13")
        parameters.append(Parameter(name, type_oid, mode, default, domain))
    if procedure and any(p.mode == "o" for p in parameters) and any(p.default is not None for p in parameters):
        seen = False
        for parameter in parameters:
            if parameter.mode == "o" and seen:
                raise QueryError("procedure OUT parameters cannot appear after one with a default value", "42P13")
            seen = seen or parameter.default is not None
    return tuple(parameters)


def _result(ddl: Ddl, node: Node, parameters: Sequence[Parameter]) -> tuple[int, bool, int]:
    """Return (result type, whether it is SETOF, its domain). Raises: 42P13."""
    out = [p for p in parameters if p.mode in OUTPUT_MODES]
    implied = 0 if not out else out[0].type_oid if len(out) == 1 else oids.RECORD
    domain = out[0].domain if len(out) == 1 else 0
    if node.get("is_procedure"):
        return (oids.RECORD if out else oids.VOID), False, 0
    written = node.get("returnType")
    if written is None:
        if not implied:
            raise QueryError("function result type must be specified", "42P13")
        return implied, False, domain
    if any(p.mode == "t" for p in parameters):
        return implied, True, domain
    result, _, domain = written_type(ddl, written)
    if implied and result != implied:
        raise QueryError(f"function result type must be {format_type(implied)} because of OUT parameters", "42P13")
    return result, bool(written.get("setof")), domain


def _attributes(ddl: Ddl, options: list[Node], routine: Routine) -> Routine:
    """Apply all options except the language and the body to a routine."""
    options_by_name(option for option in options if option["DefElem"]["defname"] != "set")  # only SET may repeat
    for option in options:
        name, arg = option["DefElem"]["defname"], option["DefElem"].get("arg", {})
        if routine.kind == "p" and name not in _PROCEDURE_OPTIONS:
            raise QueryError("invalid attribute in procedure definition", "42P13")
        if name == "volatility":
            routine = replace(routine, volatility=_VOLATILITY[arg["String"]["sval"]])
        elif name == "strict":
            routine = replace(routine, strict=bool(arg["Boolean"].get("boolval")))
        elif name == "security":
            routine = replace(routine, security_definer=bool(arg["Boolean"].get("boolval")))
        elif name == "leakproof":
            routine = replace(routine, leakproof=bool(arg["Boolean"].get("boolval")))
            if routine.leakproof and ddl.ctx.access is not None:
                raise QueryError("only superuser can define a leakproof function", "42501")
        elif name == "parallel":
            word = arg["String"]["sval"]
            if word not in _PARALLEL:
                raise QueryError('parameter "parallel" must be SAFE, RESTRICTED, or UNSAFE', "42601")
            routine = replace(routine, parallel=_PARALLEL[word])
        elif name in ("cost", "rows"):
            number = float(arg["Float"]["fval"] if "Float" in arg else arg["Integer"].get("ival", 0))
            if number <= 0:
                raise QueryError(f"{name.upper()} must be positive", "22023")
            routine = replace(routine, **{name: number})
        elif name == "set":
            key, value = stored_setting(ddl, arg["VariableSetStmt"])
            kept = [
                pair
                for pair in routine.settings
                if (ascii_lower(pair[0]) != ascii_lower(key) and key) or is_locked(ddl, pair[0])
            ]
            routine = replace(routine, settings=tuple(kept if value is None else [*kept, (key, value)]))
        elif name not in ("as", "language"):
            raise unsupported(f"{name.upper()} of a function")
    return routine


def _body(node: Node, options: dict[str, Any]) -> tuple[str, bool]:
    """Return the text of the body, and whether it is a SQL-standard body (RETURN or BEGIN ATOMIC)."""
    written: Any = node.get("sql_body")
    if written is None:
        parts = options.get("as")
        if parts is None:
            raise QueryError("no function body specified", "42P13")
        texts = strings(parts["List"]["items"])
        if len(texts) > 1:
            raise QueryError(f'only one AS item needed for language "{options["language"]}"', "42P13")
        return texts[0], False
    if "as" in options:
        raise QueryError("duplicate function body specified", "42P13")
    if options["language"] != "sql":
        raise QueryError("inline SQL function body only valid for language SQL", "42P13")
    if "ReturnStmt" in written:
        return f"SELECT {deparse_expression(written['ReturnStmt']['returnval'])}", True
    statements = written["List"]["items"][0].get("List", {}).get("items", [])
    return "".join(f"{_statement_text(statement)};\n" for statement in statements if statement), True


def _statement_text(statement: Node) -> str:
    if "ReturnStmt" in statement:
        return f"SELECT {deparse_expression(statement['ReturnStmt']['returnval'])}"
    if statement.keys().isdisjoint(("SelectStmt", "InsertStmt", "UpdateStmt", "DeleteStmt", "MergeStmt")):
        raise QueryError(f"{command_name(statement)} is not yet supported in unquoted SQL function body", "0A000")
    return deparse_statement(statement)


async def create_routine(ddl: Ddl, node: Node) -> str:
    """CREATE [OR REPLACE] FUNCTION and PROCEDURE."""
    procedure = bool(node.get("is_procedure"))
    word = "PROCEDURE" if procedure else "FUNCTION"
    schema_name, name = split_name(ddl, strings(node["funcname"]))
    schema = await schema_or_temporary(ddl, schema_name, name)
    options = {o["DefElem"]["defname"]: o["DefElem"].get("arg") for o in node.get("options", [])}
    language = (
        options.get("language", {}).get("String", {}).get("sval", "" if "sql_body" not in node else "sql").lower()
    )
    if not language:
        raise QueryError("no language specified", "42P13")
    options["language"] = language
    if language not in LANGUAGES:
        raise QueryError(f'language "{language}" does not exist', "42704")
    parameters = parameters_of(ddl, node.get("parameters", []), procedure=procedure)
    try:
        result, returns_set, domain = _result(ddl, node, parameters)
    except QueryError as error:
        if error.sqlstate == "42704" and language in SYMBOL_LANGUAGES:  # PostgreSQL would create a shell type
            raise unsupported("CREATE FUNCTION for the input of a new base type") from None
        raise
    if language == PYTHON:
        _check_python(ddl, result)
    elif language == "sql" and result in (oids.TRIGGER, oids.EVENT_TRIGGER):
        raise QueryError(f"SQL functions cannot return type {format_type(result)}", "42P13")
    library = ""
    if language in SYMBOL_LANGUAGES and "as" in options:
        if ddl.ctx.access is not None:
            raise QueryError(f"permission denied for language {language}", "42501")
        library, source = symbol_named(language, strings(options["as"]["List"]["items"]), name)
        standard = False
    else:
        source, standard = _body(node, options)
    if standard and any(p.type_oid in POLYMORPHIC for p in parameters if p.mode in INPUT_MODES):
        raise QueryError("SQL function with unquoted function body cannot have polymorphic arguments", "42P13")
    routine = Routine(
        id=0,
        name=checked_name(name),
        schema_id=schema.id,
        language=language,
        source=source,
        parameters=parameters,
        result_type=result,
        result_domain=domain,
        returns_set=returns_set,
        kind="p" if procedure else "f",
        rows=1000.0 if returns_set else 0.0,
        standard_body=standard,
        owner=ddl.owner,
        library=library,
        cost=1.0 if language in SYMBOL_LANGUAGES else 100.0,
    )
    routine = _attributes(ddl, node.get("options", []), routine)
    if language in SYMBOL_LANGUAGES:
        call_of(routine)
    await put_routine(ddl, routine, replaces=bool(node.get("replace")))
    return f"CREATE {word}"


async def put_routine(ddl: Ddl, routine: Routine, *, replaces: bool) -> None:
    """Store a new routine or replace an existing one. Raises: 42723, 42P13, 42809, 0A000."""
    old = with_same_signature(ddl, routine)
    if old is not None:
        if [p.declared for p in inputs(old)] != [p.declared for p in inputs(routine)]:
            raise unsupported(
                f'an overload of "{routine.name}" that differs only in domains', hint="Give it another name."
            )
        if not replaces:
            raise QueryError(f'function "{routine.name}" already exists with same argument types', "42723")
        _check_replacement(old, routine)
        check_reusable(ddl, old)
        routine = replace(
            routine, id=old.id, owner=old.owner, acl=old.acl, comment=old.comment, version=old.version + 1
        )
        routine = replace(routine, operators=old.operators, casts=old.casts)
    else:
        routine = replace(routine, id=await ddl.new_oid())
    if ddl.ctx.checks_bodies and routine.aggregate is None:
        check_named_objects(ddl, routine.settings)
        env = environment(ddl)
        if not routine.standard_body:  # a body given as a string may call itself
            env.catalog = ddl.catalog.with_changes([ddl.change(routine)])
        validate(routine, env, ddl.ctx.notice)
    if routine.standard_body:
        env = environment(ddl)
        routine = with_bindings(env, routine)
        require_schemas(ddl, env)
    await ddl.put(routine)


def _check_python(ddl: Ddl, result: int) -> None:
    """Check that a Python function may be created. Raises: 42501, 0A000."""
    if ddl.ctx.access is not None:
        raise QueryError(f"permission denied for language {PYTHON}", "42501")
    if not ddl.ctx.runs_python:
        raise switched_off()
    if result in (oids.TRIGGER, oids.EVENT_TRIGGER):
        raise unsupported(f"a trigger function in LANGUAGE {PYTHON}")


def with_same_signature(ddl: Ddl, routine: Routine) -> Routine | None:
    """Find the routine with the same schema, name and argument types. Domains count as their base types."""
    types = [p.type_oid for p in inputs(routine)]
    for known in ddl.catalog.routines.named(routine.name):
        other = known.routine
        if other.schema_id == routine.schema_id and [p.type_oid for p in inputs(other)] == types:
            return other
    return None


def _check_replacement(old: Routine, new: Routine) -> None:
    """Reject the changes that CREATE OR REPLACE does not allow. Raises: 42P13, 42809."""
    if old.kind != new.kind:
        word = {"f": "a function", "p": "a procedure", "a": "an aggregate function"}[old.kind]
        raise QueryError("cannot change routine kind", "42809", detail=f'"{old.name}" is {word}.')
    types = ",".join(format_type(p.type_oid) for p in inputs(old))
    hint = f"Use DROP {'FUNCTION' if old.kind == 'f' else 'PROCEDURE'} {old.name}({types}) first."
    rows = [(p.name, p.type_oid) for p in outputs(old)], [(p.name, p.type_oid) for p in outputs(new)]
    if (old.result_type, old.returns_set) != (new.result_type, new.returns_set):
        raise QueryError("cannot change return type of existing function", "42P13", hint=hint)
    if new.result_type == oids.RECORD and rows[0] != rows[1]:
        raise QueryError(
            "cannot change return type of existing function",
            "42P13",
            detail="Row type defined by OUT parameters is different.",
            hint=hint,
        )
    for before, after in zip(inputs(old), inputs(new), strict=True):
        if before.name and before.name != after.name:
            raise QueryError(f'cannot change name of input parameter "{before.name}"', "42P13", hint=hint)
        if before.default is not None and after.default is None:
            raise QueryError("cannot remove parameter defaults from existing function", "42P13", hint=hint)


# ---- lookup --------------------------------------------------------------------------------------


def candidates(ddl: Ddl, schema: str | None, name: str) -> Iterator[Routine]:
    """Yield the routines with this name in `schema`, or on the search path if it is None."""
    path = ddl.search_path if schema is None else (schema,)
    for entry in path:
        known = ddl.catalog.schema_by_name(real_schema_name(entry, ddl.search_path))
        for found in ddl.catalog.routines.named(name):
            if known is not None and found.routine.schema_id == known.id:
                yield found.routine


def find_routine(ddl: Ddl, target: Node, kind: str, *, missing_ok: bool = False) -> Routine | None:
    """Resolve an ObjectWithArgs node to a routine. Raises: 42883, 42725, 42809."""
    names = strings(target["objname"])
    schema, name = lookup_name(ddl, names)
    if schema is not None:
        ddl.catalog.schema_for_lookup(schema, ddl.search_path)
    word = sql_words(kind).lower()
    found = list(candidates(ddl, schema, name))
    if target.get("args_unspecified"):
        text, absent = f'could not find a {word} named "{name}"', f"{word} {'.'.join(names)}() does not exist"
        if len(found) > 1:
            raise QueryError(
                f'{word} name "{".".join(names)}" is not unique',
                "42725",
                hint=f"Specify the argument list to select the {word} unambiguously.",
            )
    else:
        given = [item["TypeName"] for item in target.get("objargs", [])]
        types = [one.domain or one.oid for one in (written_type(ddl, node) for node in given)]
        written = [".".join(strings(one["names"])) + "[]" * ("arrayBounds" in one) for one in given]
        absent = f"{word} {'.'.join(names)}({','.join(written)}) does not exist"
        text = f"{word} {'.'.join(names)}({', '.join(shown_type(ddl, oid) for oid in types)}) does not exist"
        # If no argument has an explicit mode, the list may also include a procedure's OUT parameters.
        modes = {item["FunctionParameter"]["mode"] for item in target.get("objfuncargs", [])} - {"FUNC_PARAM_DEFAULT"}
        by_inputs = [r for r in found if types == [p.declared for p in inputs(r)]]
        by_all = [r for r in found if not modes and types == [p.declared for p in r.parameters]]
        if by_inputs and by_all and by_all[0].kind == "p" and by_all[0].id != by_inputs[0].id:
            raise QueryError(f'{word} name "{".".join(names)}" is not unique', "42725")
        found = by_inputs or by_all
    if not found:
        if not missing_ok:
            raise QueryError(text, "42883")
        ddl.notice(f"{absent}, skipping")
        return None
    if found[0].kind not in _KINDS[kind] + ("a" if kind == "OBJECT_FUNCTION" else ""):
        types_text = ", ".join(format_type(p.type_oid) for p in inputs(found[0]))
        if kind == "OBJECT_AGGREGATE":
            raise QueryError(f"function {name}({types_text}) is not an aggregate", "42809")
        raise QueryError(f"{name}({types_text}) is not a {word}", "42809")
    return found[0]


def altered_routine(ddl: Ddl, target: Node, kind: str, statement: str = "ALTER or COMMENT of") -> Routine:
    """Resolve the routine that an ALTER, COMMENT or GRANT names. Raises: 0A000 for a built-in function."""
    try:
        found = find_routine(ddl, target, kind)
    except QueryError as error:
        if error.sqlstate == "42883" and builtin_functions(ddl, target):
            name = strings(target["objname"])[-1]
            raise unsupported(f"{statement} the built-in function {name}") from None
        raise
    assert found is not None, "a missing routine raises an error"
    return found


def builtin_functions(ddl: Ddl, target: Node) -> list[pgdata.ProcRow]:
    """The core and built-in extension functions that match an ObjectWithArgs node."""
    schema, name = split_name(ddl, strings(target["objname"]))
    sources = ddl.catalog.sources(ddl.search_path if schema is None else (schema,))
    rows = pgdata.procs_named(
        name, sources | pgdata.CORE | {pgdata.NEWER} if schema in (None, "pg_catalog") else sources
    )
    types = tuple(type_of(ddl, item["TypeName"]) for item in target.get("objargs", []))
    return [row for row in rows if target.get("args_unspecified") or row.proargtypes == types]


# ---- ALTER ---------------------------------------------------------------------------------------


async def alter_routine(ddl: Ddl, node: Node) -> str:
    """ALTER FUNCTION with options."""
    kind = node["objtype"]
    old = altered_routine(ddl, node["func"], kind)
    if old.kind == "a":
        raise QueryError(f'"{old.name}" is an aggregate function', "42809")
    await ddl.put(replace(_attributes(ddl, node["actions"], old), version=old.version + 1))
    return f"ALTER {sql_words(kind)}"
