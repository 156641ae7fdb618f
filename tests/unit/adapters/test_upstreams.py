"""Connections to the sources of subscriptions."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import psycopg
import pytest

from shardforge.adapters.upstreams import LibpqUpstreams


async def test_a_connection_is_closed_if_its_caller_is_cancelled_as_it_opens(monkeypatch: pytest.MonkeyPatch) -> None:
    connection = Mock()

    async def connect(*_, **__):
        asyncio.get_running_loop().call_soon(caller.cancel)
        return connection

    monkeypatch.setattr(psycopg.AsyncConnection, "connect", connect)
    caller = asyncio.create_task(LibpqUpstreams().connect("dbname=source", "test"))
    await asyncio.wait([caller])
    assert caller.cancelled()
    connection.pgconn.finish.assert_called_once()
