"""Binds SQL-standard routine bodies (RETURN or BEGIN ATOMIC), which like views are bound at creation.

Source: PostgreSQL 15, src/backend/catalog/pg_proc.c (recordDependencyOnExpr for prosqlbody).
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from shardforge.sql.bind import BindEnvironment, bind_statement
from shardforge.sql.bind.definitions import Definition, Node, parsed
from shardforge.sql.bind.meanings import Resolutions
from shardforge.sql.catalog.descriptors import Routine
from shardforge.sql.catalog.routines import inputs
from shardforge.sql.parse import deparse_statement
from shardforge.sql.routines.compilation import compiled
from shardforge.sql.routines.variables import VariableResolver
from shardforge.sql.stored.recording import Recording, written_out
from shardforge.sql.stored.routines import source_of


def bound_statements(
    routine: Routine, environment: BindEnvironment, definition: Definition | None = None
) -> Iterator[tuple[Node, BindEnvironment]]:
    """Bind each statement of a body, and yield it with the environment that recorded how its names resolved."""
    body = compiled(routine, [parameter.type_oid for parameter in inputs(routine)], routine.result_type, environment)
    for fragment in body.statements:
        node, own = parsed(fragment.text, definition or fragment.definition), environment.for_definition(Resolutions())
        own.parameter_types, own.text = [variable.type for variable in body.variables], ""
        own.variables = VariableResolver(fragment.names, body.variables, {}, preferred="column")
        bind_statement(node, own)
        yield node, own


def with_bindings(environment: BindEnvironment, routine: Routine) -> Routine:
    """Return the routine with the names in its body bound to the objects that they currently refer to."""
    recording, texts = Recording(environment, routine.name), []
    for node, statement_env in bound_statements(routine, environment, recording.definition):
        texts.append(deparse_statement(written_out(statement_env, node)))
    return replace(
        routine, source=source_of(routine, texts), uses=recording.uses(), bindings=recording.definition.bindings()
    )
