"""Resolves types that are passed to SQL functions by name, as in pg_input_is_valid.

Source: PostgreSQL 18, sections 9.27.4 and 9.27.7.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.bind import BindEnvironment
from shardforge.sql.bind.environment import BindSettings
from shardforge.sql.bind.expressions.casts import ASSIGNMENT, coerce_typmod
from shardforge.sql.bind.expressions.collation import ordered
from shardforge.sql.bind.expressions.domains import in_domains
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.bind.tree import Param
from shardforge.sql.bind.typenames import written_type
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.system.validity import BROKEN_DOMAIN, is_bad_input
from shardforge.sql.parse import parse_type_name
from shardforge.sql.routines.conversion import ParameterContext
from shardforge.sql.types.registry import input_function

KEPT_MAX: Final = 64


class NamedType:
    """A type with its modifier and its domain constraints."""

    def __init__(self, name: str, environment: BindEnvironment) -> None:
        shared = Shared(environment)
        self._oid, self._typmod, domain = written_type(shared, parse_type_name(name))
        self.modifier = -1 if domain else self._typmod
        """The modifier written in the name itself, as opposed to one that comes from a domain."""
        fitted = coerce_typmod(Param(0, self._oid), self._typmod, ASSIGNMENT, Scope(shared))
        self._fit = compile_expression(fitted, {})
        checked = in_domains(shared, Param(0, self._oid, self._typmod), domain)
        self._check = compile_expression(ordered(checked, shared), {})
        self._needs = environment.needs.listed()

    def refusal(self, context: EvalContext, text: str) -> QueryError | None:
        """Return the error that makes `text` invalid for the type, or None. Raises if a domain check cannot be run."""
        if context.catalog.access is not None:
            context.catalog.access.check(self._needs)
        try:
            value = input_function(self._oid, context.settings, self._typmod)(text)
            value = self._fit((), ParameterContext(context, (value,)))
        except QueryError as error:
            if not is_bad_input(error):
                raise
            return error
        try:
            self._check((), ParameterContext(context, (value,)))
        except QueryError as error:
            if error.sqlstate not in BROKEN_DOMAIN:
                raise
            return error
        return None


class NamedTypes:
    """A cache of named types for one snapshot and search path. A query looks up its type once per row."""

    def __init__(self, snapshot: CatalogSnapshot, search_path: Sequence[str], settings: BindSettings) -> None:
        self._snapshot = snapshot
        self._search_path = search_path
        self._settings = settings
        self._kept: dict[str, NamedType] = {}

    def find(self, name: str) -> NamedType:
        """Resolve an SQL type name. Raises: 42601, 42704, 3F000."""
        found = self._kept.get(name)
        if found is None:
            if len(self._kept) >= KEPT_MAX:
                self._kept.clear()
            env = BindEnvironment(catalog=self._snapshot, search_path=self._search_path, settings=self._settings)
            found = self._kept[name] = NamedType(name, env)
        return found
