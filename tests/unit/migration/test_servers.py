"""The settings of a migration's connections."""

from contextlib import closing

from shardforge.embedded import EmbeddedClient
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
