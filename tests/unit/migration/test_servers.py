"""The settings of a migration's connections."""

from contextlib import closing

import pytest

from shardforge.embedded import EmbeddedClient
from shardforge.errors import QueryError
from shardforge.migration import servers
from shardforge.migration.servers import SOURCE, Server
from tests.unit.sql.ddl.test_event_triggers import REFUSING


def test_a_migration_s_ddl_fires_event_triggers_only_on_the_source():
    with (
        EmbeddedClient(None, "shardforge", "") as node,
        closing(Server("the cluster", node.dsn)) as target,
        closing(Server(SOURCE, node.dsn)) as source,
    ):
        target.rows(f"SET LOCAL search_path = public; {REFUSING}")
        assert (target.refusal("CREATE SCHEMA s"), source.refusal("CREATE SCHEMA s")) == ("", "frozen")


def test_a_connection_whose_settings_are_refused_is_closed(monkeypatch):
    opened, connect = [], Server.connect_with_defaults

    def noted(server, **more):
        opened.append(connect(server, **more))
        return opened[-1]

    monkeypatch.setattr(Server, "connect_with_defaults", noted)
    monkeypatch.setattr(servers, "_SETTINGS", "SET unknown = 1")
    with EmbeddedClient(None, "shardforge", "") as node:
        with pytest.raises(QueryError, match="unknown"):
            Server(SOURCE, node.dsn)
        assert opened[0].closed
