"""Reports settings to the client (ParameterStatus), and applies the keepalive settings to its socket."""

from __future__ import annotations

import asyncio

from shardforge.server import keepalive
from shardforge.server.pgwire import backend
from shardforge.server.pgwire.output import Output
from shardforge.sql.session.settings.parameters import PARAMETERS, REPORTED
from shardforge.sql.session.settings.values import Settings


def report_all(output: Output, settings: Settings, transport: asyncio.Transport | None) -> None:
    """Report all settings at the beginning of a session."""
    for parameter in REPORTED:
        output.add_text(backend.parameter_status(parameter.name, settings.show(parameter.name)))
    _keep_alive(transport, settings)
    settings.changed.clear()


def report_changes(output: Output, settings: Settings, transport: asyncio.Transport | None) -> None:
    """Report the settings that have changed since the last report."""
    for name in sorted(settings.changed):
        parameter = PARAMETERS.get(name)
        if parameter is not None and parameter.reported:
            output.add_text(backend.parameter_status(parameter.name, settings.show(name)))
    if not settings.changed.isdisjoint(keepalive.NAMES):
        _keep_alive(transport, settings)
    settings.changed.clear()


def _keep_alive(transport: asyncio.Transport | None, settings: Settings) -> None:
    sock = None if transport is None else transport.get_extra_info("socket")
    if sock is not None:
        keepalive.keep_alive(sock, settings)
