"""The settings that a client is told of unasked (ParameterStatus), and those that its socket follows."""

from __future__ import annotations

from typing import TYPE_CHECKING

from shardforge.server import keepalive
from shardforge.server.pgwire import backend
from shardforge.server.pgwire.output import Output
from shardforge.sql.session.settings.parameters import PARAMETERS, REPORTED
from shardforge.sql.session.settings.values import Settings

if TYPE_CHECKING:
    from shardforge.server.pgwire.connection import Connection


def report_all(connection: Connection, output: Output, settings: Settings) -> None:
    """At the beginning of a session."""
    for parameter in REPORTED:
        output.add_text(backend.parameter_status(parameter.name, settings.show(parameter.name)))
    _keep_alive(connection, settings)
    settings.changed.clear()


def report_changes(connection: Connection, output: Output, settings: Settings) -> None:
    """What has changed since the last report."""
    for name in sorted(settings.changed):
        parameter = PARAMETERS.get(name)
        if parameter is not None and parameter.reported:
            output.add_text(backend.parameter_status(parameter.name, settings.show(name)))
    if not settings.changed.isdisjoint(keepalive.NAMES):
        _keep_alive(connection, settings)
    settings.changed.clear()


def _keep_alive(connection: Connection, settings: Settings) -> None:
    sock = None if connection.transport is None else connection.transport.get_extra_info("socket")
    if sock is not None and connection.origin is None:  # a node that forwards clients watches them itself
        keepalive.keep_alive(sock, settings)
