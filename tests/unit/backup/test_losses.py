"""A restore delivers everything, or fails before it writes a row and names the option that accepts the loss."""

from __future__ import annotations

from datetime import datetime

import pytest

from shardforge.backup.creation import create
from shardforge.backup.plan import Selection
from shardforge.backup.recovery import restore
from shardforge.backup.state import moment_of
from shardforge.losses import LossError
from shardforge.scheduler.yielding import preemptible
from shardforge.sql.session.background.integrity import IntegrityCheck
from tests.inprocess import failure, run, run_script, session_of
from tests.unit.backup.test_parts import backed_up, elsewhere

NAMED = """
CREATE ROLE ann; CREATE SCHEMA app; CREATE TABLE orders (id serial PRIMARY KEY); CREATE TYPE mood AS ENUM ('calm');
CREATE TEXT SEARCH CONFIGURATION own (COPY = english);
CREATE DOMAIN relation AS regclass; CREATE TYPE link AS (note text, targets regclass[]);
CREATE TABLE keyed (what regclass PRIMARY KEY, kind regtype UNIQUE, note text); CREATE INDEX ON keyed (note);
INSERT INTO keyed VALUES ('orders', 'mood[]', 'a'), ('orders_pkey', NULL, 'b'), ('pg_class', NULL, 'b');
CREATE TABLE nested (d relation REFERENCES keyed, links link[], config regconfig, body text, r regrole, raw oid);
CREATE INDEX ON nested USING gin (to_tsvector(config, body)); CREATE INDEX ON nested (links);
INSERT INTO nested VALUES ('orders', ARRAY[('x', '{orders_id_seq,NULL}')::link], 'own', 'cats', 'ann', 20000);
ALTER TABLE nested ADD home regnamespace DEFAULT 'app'
"""
SHOWN = "SELECT k::text FROM keyed k UNION ALL SELECT n::text FROM nested n ORDER BY 1"


async def refusal(site, wanted, *accept):
    with pytest.raises(LossError) as raised:
        await restore(site.cluster, site.archive, wanted=wanted, accept=accept)
    return raised.value.hint.removeprefix("Nothing was restored. To accept this, add ")


@pytest.mark.parametrize("file", ["manifest", ".sfb"])
async def test_newer_backups_are_given_up_only_by_naming_the_moment(file):
    async with backed_up("CREATE TABLE t AS SELECT 1 AS n", "INSERT INTO t VALUES (2)") as site:
        second, wanted = await create(site.cluster, site.archive), Selection("shardforge", "t", "back")
        await site.archive.place.delete([one for one in await site.archive.place.names(second.id) if file in one])
        option, moment = (await refusal(site, wanted)).split()
        assert option == "--to"
        await restore(
            site.cluster, site.archive, *await moment_of(site.archive, datetime.fromisoformat(moment)), wanted
        )
        assert await run(site.session, "TABLE back") == [(1,)]


async def test_each_loss_needs_its_own_option_and_a_refusal_leaves_no_plan():
    script = """CREATE ROLE ann; CREATE TABLE up (id int PRIMARY KEY); CREATE TABLE t (id int REFERENCES up);
        CREATE RULE r AS ON DELETE TO t DO INSTEAD NOTHING; ALTER TABLE t OWNER TO ann"""
    async with backed_up(script) as site, elsewhere(site) as other:
        wanted = Selection("shardforge", "t")
        assert await refusal(other, wanted) == "--accept foreign-keys --accept rules --accept roles"
        assert await other.value("SELECT to_regclass('t')") is None
        await run(other.session, "CREATE ROLE ann")
        assert await refusal(other, wanted, "rules") == "--accept foreign-keys"
        restored = await restore(other.cluster, other.archive, wanted=wanted, accept=["rules", "foreign-keys"])
        assert len(restored.notices) == 2


async def test_everything_fails_without_subscriptions_settings_or_the_same_oids():
    script = """ALTER SYSTEM SET app.shop = 7; ALTER SYSTEM SET backup.keep = '7d';
        CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1' PUBLICATION p WITH (connect = false)"""
    async with backed_up(script) as site, elsewhere(site, "CREATE DATABASE used") as other:
        assert await refusal(other, Selection()) == "--accept subscriptions"
        await run(session_of(other.node, database="used"), "CREATE TABLE own ()")
        assert await refusal(other, Selection(), "subscriptions") == "--accept oids --accept settings"


async def test_everything_fails_without_its_replication_slots():
    async with backed_up("SELECT pg_create_logical_replication_slot('feed', 'pgoutput')") as site:
        await restore(site.cluster, site.archive, wanted=Selection("shardforge", "", "copy"))
        async with elsewhere(site) as other:
            assert await refusal(other, Selection()) == "--accept slots"
            [notice] = (await restore(other.cluster, other.archive, accept=["slots"])).notices
            assert notice.startswith('replication slot "feed" is left out')


async def test_an_invalid_index_is_named_and_is_a_loss_if_it_enforces_uniqueness():
    async with backed_up("CREATE TABLE t (n int); INSERT INTO t VALUES (0), (0)") as site:
        await failure(site.session, "CREATE INDEX CONCURRENTLY inverse ON t ((1 / n))")
        await create(site.cluster, site.archive)
        restored = await restore(site.cluster, site.archive, wanted=Selection("shardforge", "t", "copy"))
        assert restored.notices == ['index "inverse" of table "t" is left out: it is not valid']
        await failure(site.session, "CREATE UNIQUE INDEX CONCURRENTLY ON t (n)")
        await create(site.cluster, site.archive)
        assert await refusal(site, Selection("shardforge", "t", "again")) == "--accept indexes"


async def test_reg_values_name_the_objects_of_the_copy():
    async with backed_up(NAMED) as site, elsewhere(site, "CREATE TABLE shift (); CREATE ROLE ann") as other:
        expected = await run(site.session, SHOWN)
        await restore(other.cluster, other.archive, wanted=Selection("shardforge", "", "copy"))
        await run(other.session, "CREATE DATABASE twin TEMPLATE copy")
        for database in ("copy", "twin"):
            session = session_of(other.node, database=database)
            assert await run(session, SHOWN) == expected
            assert await run(session, "SELECT note FROM keyed WHERE what = 'orders'::regclass") == [("a",)]
            assert (await failure(session, "INSERT INTO keyed VALUES ('keyed', 'mood[]')")).sqlstate == "23505"
        check = IntegrityCheck(other.node.instance)
        await preemptible(check.run())
        assert not check.findings


async def test_the_reg_values_of_one_table_follow_the_names():
    script = "CREATE TABLE orders (); CREATE TABLE t (what regclass); INSERT INTO t VALUES ('orders'), ('t')"
    async with backed_up(script, "DROP TABLE orders, t") as site:
        wanted = Selection("shardforge", "t")
        assert await refusal(site, wanted) == "--accept reg-values"
        await run(site.session, "CREATE TABLE orders ()")
        await restore(site.cluster, site.archive, wanted=wanted)
        assert await run(site.session, "SELECT what::text FROM t ORDER BY 1") == [("orders",), ("t",)]


async def test_reg_values_that_cannot_be_mapped_fail_the_copy():
    script = """CREATE TABLE a (what regclass) PARTITION BY LIST (what);
        CREATE TABLE b (what regclass PRIMARY KEY, n int); CREATE INDEX partial ON b (n) WHERE n > 0;
        CREATE TABLE c (what regclass, raw oid GENERATED ALWAYS AS (what::oid) STORED)"""
    async with backed_up(script) as site:
        with pytest.raises(LossError) as raised:
            await restore(site.cluster, site.archive, wanted=Selection("shardforge", "", "copy"))
        assert len(raised.value.detail.splitlines()) == 3
        await run_script(site.session, "CREATE DATABASE spare")
        spare = session_of(site.node, database="spare")
        await run(spare, "CREATE TABLE a (what regclass) PARTITION BY LIST (what)")
        await spare.close()
        assert (await failure(site.session, "CREATE DATABASE twin TEMPLATE spare")).sqlstate == "0A000"
