"""A rehearsal runs no statement that could change the role, or how the server reads a function's body."""

from contextlib import closing

import shardforge
from shardforge.migration.rehearsal.traits import Trait, Traits
from shardforge.migration.servers import Server
from shardforge.sql.parse import parse

DEFINITIONS = """
CREATE VIEW public.knobs AS SELECT name, setting FROM pg_settings;
CREATE FUNCTION public.direct() RETURNS void LANGUAGE plpgsql AS
  $$BEGIN UPDATE pg_settings SET setting = 'off' WHERE name = 'standard_conforming_strings'; END$$;
CREATE FUNCTION public.by_view() RETURNS void LANGUAGE plpgsql AS $$BEGIN UPDATE knobs SET setting = '0'; END$$"""


def test_an_update_of_pg_settings_counts_as_set():
    with shardforge.connect() as node, closing(Server("the cluster", node.dsn)) as server:
        server.rows(DEFINITIONS)
        traits = Traits([server])
    texts = ("SELECT direct()", "SELECT by_view()", "TABLE pg_settings")
    assert [Trait.HIDDEN_EFFECT in traits.of(parse(text)[0].node) for text in texts] == [True, True, False]
