"""Proxies for the session, settings and catalog, used when a leader runs a statement for a remote session.

They provide the values that were sent with the request. Any other access declines the request, and the session then
runs the statement itself. No list of session-dependent functions has to be maintained, and new functions are safe by
default.
"""

from __future__ import annotations

from typing import Any, Final, NoReturn

from shardforge.scheduler.slices import DeclinedError
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.functions.host import SESSIONLESS
from shardforge.sql.session.info.catalog_functions import CatalogFunctions
from shardforge.sql.session.settings.values import Settings


class _Proxy:
    def __getattr__(self, name: str) -> NoReturn:
        raise DeclinedError


ELSEWHERE: Final[Any] = _Proxy()
"""The proxy for the session itself and for its clock. Every access declines."""


class RoutedCatalog(_Proxy):
    """Provides enum labels and row type fields, which are the same for every session."""

    def __init__(self, snapshot: CatalogSnapshot) -> None:
        functions = CatalogFunctions(snapshot, (), SESSIONLESS)
        self.enum_in, self.enum_out, self.enum_values = functions.enum_in, functions.enum_out, functions.enum_values
        self.row_fields, self.declared_types = functions.row_fields, functions.declared_types


class RoutedSettings(_Proxy):
    """Provides the settings that a plan was bound with, and those sent with each call."""

    version = 0
    """Constant, because no setting changes during a statement."""
    catalog: RoutedCatalog
    transaction_us: int
    extra_float_digits: int
    bytea_output: str
    client_encoding: str

    def __init__(self, bound: Settings) -> None:
        self.timezone, self.datestyle, self.intervalstyle = bound.timezone, bound.datestyle, bound.intervalstyle
        self.user, self.postgresql_version, self.revision = bound.user, bound.postgresql_version, bound.revision
        self.ascii_ctype = bound.ascii_ctype
