"""The surroundings of an expression that runs for a session in another process.

They have what has travelled, and decline everything else. So nobody has to keep a list of the functions that depend on
their session, and a new one is safe from the start.
"""

from __future__ import annotations

from typing import Any, Final, NoReturn

from shardforge.scheduler.slices import DeclinedError
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.functions.host import SESSIONLESS
from shardforge.sql.session.info.catalog_functions import CatalogFunctions
from shardforge.sql.session.settings.values import Settings


class _StandIn:
    def __getattr__(self, name: str) -> NoReturn:
        raise DeclinedError


ELSEWHERE: Final[Any] = _StandIn()
"""It stands for the session itself, and for its clock."""


class RoutedCatalog(_StandIn):
    """The labels of enums and the fields of row types, which are the same for every session."""

    def __init__(self, snapshot: CatalogSnapshot) -> None:
        functions = CatalogFunctions(snapshot, (), SESSIONLESS)
        self.enum_in, self.enum_out, self.enum_values = functions.enum_in, functions.enum_out, functions.enum_values
        self.row_fields, self.declared_types = functions.row_fields, functions.declared_types


class RoutedSettings(_StandIn):
    """The settings that a plan was bound with, and those that each call brings."""

    version = 0
    """No setting changes amid a statement."""
    catalog: RoutedCatalog
    transaction_us: int
    extra_float_digits: int
    bytea_output: str
    client_encoding: str

    def __init__(self, bound: Settings) -> None:
        self.timezone, self.datestyle, self.intervalstyle = bound.timezone, bound.datestyle, bound.intervalstyle
        self.user, self.postgresql_version, self.revision = bound.user, bound.postgresql_version, bound.revision
        self.ascii_ctype = bound.ascii_ctype
