"""The statements of a body that SQL's standard has it written in: RETURN, or BEGIN ATOMIC. They are bound here."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from shardforge.sql.bind import BindEnvironment, NameUses, bind_statement
from shardforge.sql.bind.expressions import polymorphic
from shardforge.sql.bind.tree import BoundStatement
from shardforge.sql.catalog.descriptors import Routine
from shardforge.sql.catalog.routines import inputs
from shardforge.sql.ddl.context import Node
from shardforge.sql.parse import parse
from shardforge.sql.routines.compilation import compiled
from shardforge.sql.routines.variables import Meaning
from shardforge.sql.stored.routines import has_block


class BodyStatement(NamedTuple):
    """A statement, what its names mean, and what it means itself."""

    node: Node
    names: NameUses
    bound: BoundStatement
    environment: BindEnvironment


def statements_of(routine: Routine, environment: BindEnvironment) -> Iterator[BodyStatement]:
    """None for a body that is a text, or whose parameters are of any type."""
    types = [parameter.type_oid for parameter in inputs(routine)]
    if not routine.standard_body or not polymorphic.TYPES.isdisjoint(types):
        return
    body = compiled(routine, types, routine.result_type, environment)
    for fragment in body.statements:
        names, node = NameUses(), parse(fragment.text)[0].node
        meaning = Meaning(fragment.names, body.variables, {}, preferred="column")
        known: list[int | None] = [variable.type for variable in body.variables]
        own = replace(environment, parameter_types=known, variables=meaning).for_definition(names)
        yield BodyStatement(node, names, bind_statement(node, own), own)


def source_of(routine: Routine, texts: Sequence[str]) -> str:
    """The body with these statements, in its form."""
    return "".join(f"{text};\n" for text in texts) if has_block(routine) else texts[0]
