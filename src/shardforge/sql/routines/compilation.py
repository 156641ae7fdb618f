"""Compiles a routine's definition into a runnable body.

Compiling assigns a slot in the call's frame to each parameter and variable, resolves their types, and parses the source
into a `Compiled`. The embedded SQL stays as text, and is bound when it is first reached (`fragments`).

Source: PostgreSQL 15, src/pl/plpgsql/src/pl_comp.c (do_compile), src/backend/executor/functions.c.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

from msgspec.structs import replace

from shardforge.encoding.letters import BLANKS
from shardforge.encoding.storedtypes import is_composite
from shardforge.errors import DatabaseError, QueryError
from shardforge.sql.bind import BindEnvironment, resolve_type_name
from shardforge.sql.bind.definitions import stored_definition
from shardforge.sql.bind.environment import BindSettings
from shardforge.sql.bind.expressions import polymorphic
from shardforge.sql.bind.expressions.declared_domains import declared_domain
from shardforge.sql.bind.typenames import WrittenType, array_type
from shardforge.sql.catalog.collations import collatable
from shardforge.sql.catalog.descriptors import Column, Routine, fields_of
from shardforge.sql.catalog.object_names import collation_named
from shardforge.sql.catalog.routine_parts import Parameter
from shardforge.sql.catalog.routines import INPUT_MODES, OUTPUT_MODES
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.typenames import declared_name, routine_name
from shardforge.sql.functions.routines import CallSite
from shardforge.sql.parse import parse, parse_type_name
from shardforge.sql.parse.backslashes import with_escapes
from shardforge.sql.parse.lexemes import words
from shardforge.sql.routines.frame import Compiled
from shardforge.sql.routines.parser import PREFERRED, Parser
from shardforge.sql.routines.program import Program
from shardforge.sql.routines.python import PYTHON
from shardforge.sql.routines.reader import Declared, TypeOf
from shardforge.sql.routines.scanner import scan
from shardforge.sql.routines.symbols import SYMBOL_LANGUAGES, call_of
from shardforge.sql.routines.syntax import Fragment
from shardforge.sql.routines.variables import Names, Variable, row_fields
from shardforge.sql.types import oids
from shardforge.sql.types.boolean import parse_bool

INTERRUPTIBLE = True  # safe to preempt: it uses only its own statement and a catalog snapshot


def name_in_contexts(routine: Routine, environment: BindEnvironment) -> str:
    """The routine's name in error contexts. As in PostgreSQL, only SQL functions omit their argument types."""
    if routine.language == "sql":
        return f'"{routine.name}"'
    catalog, path = environment.catalog, environment.search_path
    types = ",".join(
        declared_name(p.declared, None, catalog, path) for p in routine.parameters if p.mode in INPUT_MODES
    )
    is_stored = catalog.routines.get(routine.id) is not None
    return f"{routine_name(routine, catalog, path) if is_stored else routine.name}({types})"


class Types:
    """Resolves the types in variable declarations, including %TYPE and %ROWTYPE."""

    def __init__(self, environment: BindEnvironment, variables: Sequence[Variable]) -> None:
        self._environment = environment
        self._variables = variables

    def collation(self, name: list[str]) -> str:
        """The reference to a collation. Raises: 42704."""
        return collation_named(self._environment.catalog, name, self._environment.search_path)

    def __call__(self, written: str, names: Names) -> Declared:
        """Resolve a type as written in a declaration. Raises: 42704 and related errors."""
        tokens = scan(written)
        for mark, word, following in zip(tokens, tokens[1:], tokens[2:], strict=False):
            if mark.is_sign("%") and word.is_word("type", "rowtype") and following.kind != "end":
                if not (following.is_sign("[") or following.is_word("array")):
                    raise QueryError(f'syntax error at or near "{following.text}"', "42601")
                parse_type_name(f"int {written[word.end :]}")  # the bounds are ignored, but must be well-formed
                element = self(written[: word.end], names)
                array = array_type(self._environment.catalog, WrittenType(element.oid, element.typmod, element.domain))
                return Declared(*array, element.collation)
        reference = len(tokens) > 3 and tokens[-3].is_sign("%") and tokens[-2].is_word("type", "rowtype")
        if not reference:
            return Declared(*resolve_type_name(parse_type_name(written), self._environment))
        parts = [token.text for token in tokens[:-3] if token.is_name or token.kind == "parameter"]
        if tokens[-2].is_word("rowtype"):
            return Declared(self._relation(parts), -1)
        found = names.find(parts)
        if found is not None:
            variable = self._variables[found[0]]
            if not found[1]:
                return Declared(variable.type, variable.typmod, variable.domain, variable.collation)
            row = self._environment.catalog.row_type(variable.type)
            for field in () if row is None else fields_of(row):
                if field.name == found[1][0]:
                    return _declared_like(field)
        return self.column_type(parts)

    def _relation(self, parts: Sequence[str]) -> int:
        catalog, schema = self._environment.catalog, parts[-2] if len(parts) > 1 else None
        relation = catalog.relation(schema, parts[-1], self._environment.search_path)
        if relation is not None:
            type_oid: int = getattr(relation, "type_oid", 0)
            return type_oid
        composite = catalog.user_type(schema, parts[-1], self._environment.search_path)
        if not is_composite(composite):
            raise QueryError(f'relation "{".".join(parts)}" does not exist', "42P01")
        return composite

    def column_type(self, parts: Sequence[str]) -> Declared:
        """The type of `table.column%TYPE`. Raises: 42703 and related errors."""
        if len(parts) < 2:
            raise QueryError(f'variable "{parts[0]}" does not exist', "42704")
        relation = self._environment.catalog.row_type(self._relation(parts[:-1]))
        for column in () if relation is None else relation.columns:
            if column.name == parts[-1] and not column.dropped and not column.hidden:
                return _declared_like(column)
        raise QueryError(f'column "{parts[-1]}" of relation "{parts[-2]}" does not exist', "42703")


def _declared_like(column: Column) -> Declared:
    """The type of a column. A string keeps the column's collation, regardless of the routine's arguments."""
    has_default = collatable(column.type_oid) and column.type_oid != oids.NAME
    collation = column.collation or ("default" if has_default else "")
    return Declared(column.type_oid, column.typmod, column.domain, collation)


def _declare(parameters: Sequence[Parameter], types: Sequence[int], names: Names) -> tuple[list[Variable], list[int]]:
    """Declare the parameters as variables, inputs first and in order. Returns (variables, slots of OUT parameters)."""
    variables: list[Variable] = []
    slots: dict[int, int] = {}
    input_positions = [position for position, p in enumerate(parameters) if p.mode in INPUT_MODES]
    for position, type_oid in zip(input_positions, types, strict=True):
        slots[position] = len(variables)
        parameter = parameters[position]
        variables.append(Variable(parameter.name or f"${len(variables) + 1}", type_oid, domain=parameter.domain))
    declared = [parameters[position].type_oid for position in input_positions]
    for position, parameter in enumerate(parameters):
        if position not in slots:
            slots[position] = len(variables)
            type_oid = parameter.type_oid
            if type_oid in polymorphic.TYPES:
                type_oid = polymorphic.enforce(types, declared, type_oid)[1]
            variables.append(Variable(parameter.name or f"${position + 1}", type_oid, domain=parameter.domain))
        names.slots[f"${position + 1}"] = slots[position]
        if parameter.name and (parameter.mode in INPUT_MODES or parameter.name not in names.slots):
            names.slots[parameter.name] = slots[position]
    return variables, [slots[position] for position, p in enumerate(parameters) if p.mode in OUTPUT_MODES]


def _result(
    routine: Routine, result: int, variables: Sequence[Variable], outputs: Sequence[int], catalog: CatalogSnapshot
) -> tuple[int, tuple[tuple[str, int, int], ...]]:
    """Return the result type, and its fields if it is a row type whose fields are known."""
    if len(outputs) > 1 or (outputs and result == oids.RECORD):
        fields = tuple((variables[slot].name, variables[slot].type, -1) for slot in outputs)
        return oids.RECORD, fields
    return result, row_fields(catalog, result) or ()


def _source_of(routine: Routine, settings: BindSettings) -> str:
    """The body's source, with backslashes interpreted according to its SET clause or the session's setting."""
    name = "standard_conforming_strings"
    is_off = not parse_bool(dict(routine.settings).get(name) or settings.get(name) or "on")
    return with_escapes(routine.source) if is_off and not routine.standard_body else routine.source


def compiled(routine: Routine, arg_types: Sequence[int], result: int, environment: BindEnvironment) -> Compiled:
    """Compile the routine for arguments of these types. Raises: 42601 and related errors."""
    if routine.language in SYMBOL_LANGUAGES:
        routine = replace(routine, language="sql", source=call_of(routine))
    definition = stored_definition(routine.bindings)
    names = Names(label=definition.routine or routine.name)
    if routine.language == "sql":
        names.inputs = frozenset(one.name for one in routine.parameters if one.mode in INPUT_MODES)
    variables, outputs = _declare(routine.parameters, arg_types, names)
    result, fields = _result(routine, result, variables, outputs, environment.catalog)
    body = Compiled(
        name_in_contexts(routine, environment),
        routine.language,
        variables,
        result,
        routine.returns_set,
        fields,
        tuple(outputs),
        routine=routine,
    )
    if routine.result_domain:
        body.checked = (Variable("", result, domain=routine.result_domain),)
    elif fields and routine.language != "plpgsql":  # PL/pgSQL checks them on assignment
        body.checked = tuple(variables[slot] for slot in outputs)
    if not any(variable.domain for variable in body.checked):
        body.checked = ()
    source = _source_of(routine, environment.settings)
    if routine.language == "sql":
        body.preferred = "column"
        body.statements = [
            Fragment(s.text.strip(BLANKS), names, n, definition=definition) for n, s in enumerate(parse(source), 1)
        ]
    elif routine.language != PYTHON:
        named = [parameter.name for parameter in routine.parameters if parameter.name]
        if duplicates := [name for name in named if named.count(name) > 1]:
            raise QueryError(f'parameter name "{duplicates[0]}" used more than once', "42P13")
        read(body, source, names, Types(environment, variables), environment.settings)
    return body


def compiled_for(routine: Routine, use: CallSite, environment: BindEnvironment) -> Compiled:
    """Compile the routine for one call, with that call's collation and column definition list."""
    body = compiled(_in_domain(routine, use.domain), use.arg_types, use.result_type, environment)
    if use.domain:  # errors show the declared types
        body.name = name_in_contexts(routine, environment)
    # PostgreSQL binds an SQL-standard body at creation, so a call cannot change its collations.
    if not routine.standard_body and any(map(collatable, use.arg_types)):
        body.collation = use.collation
    pairs = zip(use.columns, use.column_domains, strict=False)
    listed = tuple(Variable(name, type_oid, domain=domain) for (name, type_oid, _), domain in pairs)
    if body.language == "sql":
        body.fields, body.checked = use.columns or body.fields, listed or body.checked
    elif body.language == "plpgsql" and body.result == oids.RECORD:
        fields = listed or tuple(body.variables[slot] for slot in body.outputs)
        body.checked_fields = fields if any(one.domain for one in fields) else ()
    return body


def _in_domain(routine: Routine, element: int) -> Routine:
    """Return the routine with its polymorphic types resolved to the domain `element`, or unchanged if that is 0."""
    if not element:
        return routine
    parameters = tuple(replace(p, domain=p.domain or declared_domain(p.type_oid, element)) for p in routine.parameters)
    result = routine.result_domain or declared_domain(routine.result_type, element)
    return replace(routine, parameters=parameters, result_domain=result)


def read(body: Compiled, source: str, names: Names, type_of: TypeOf, settings: BindSettings) -> None:
    """Parse PL/pgSQL source into `body`."""
    body.variables.append(Variable("found", oids.BOOL))
    body.changes_current = ("current", "of") in pairwise(words(source))
    names.slots["found"] = body.found = len(body.variables) - 1
    parser: Parser | None = None
    try:
        parser = Parser(source, names, body.variables, type_of)
        parser.preferred = PREFERRED.get(settings.get("plpgsql.variable_conflict") or "", "")
        body.block = parser.parse()
    except DatabaseError as error:
        line = 1 if parser is None else parser.line
        error.position = 0
        name = body.name if body.routine is None else body.routine.name
        error.context = f'compilation of PL/pgSQL function "{name}" near line {line}'
        raise
    body.fragments, body.returns, body.preferred = parser.fragments, parser.returns, parser.preferred
    body.prints_parameters = parser.prints_parameters
    body.shadowing, body.program = parser.shadowing, Program()
