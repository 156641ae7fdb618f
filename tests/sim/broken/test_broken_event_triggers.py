"""An event trigger fires once at any node: each scene passes, and fails when one safeguard is removed."""

from __future__ import annotations

import pytest

from shardforge.sql.ddl.events.rewrites import announce_rewrites
from shardforge.sql.session.session import Session
from tests.sim.mutation import mutated
from tests.sim.scenes import run_scene
from tests.sim.test_catalog_and_snapshot import commit_unannounced
from tests.sim.test_ddl import waiting

OBJECTS = (
    "CREATE TABLE t (a int, b int)",
    "CREATE TABLE fired (event text)",
    "CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO fired VALUES (TG_EVENT); END'",
)
EVENTS = ("ddl_command_end", "ddl_command_start", "sql_drop", "table_rewrite")
TRIGGERS = [f"CREATE EVENT TRIGGER {event} ON {event} EXECUTE FUNCTION note()" for event in EVENTS]
ALTER = "ALTER TABLE t ALTER a TYPE bigint, DROP b"
FIRED = "SELECT event FROM fired ORDER BY 1"
EACH_ONCE = [(event,) for event in EVENTS]


async def two_clients(cluster):
    two, three = await cluster.session(2), await cluster.session(3)
    await two.run("BEGIN", *OBJECTS, "COMMIT")
    return two, three


async def ddl_runs_before_its_triggers_are_announced(cluster):
    two, three = await two_clients(cluster)
    await two.run("BEGIN", *TRIGGERS)
    await commit_unannounced(cluster, two)
    await three.run(ALTER)
    assert await three.rows(FIRED) == EACH_ONCE


async def ddl_is_retried_after_a_change_at_another_node(cluster):
    two, three = await two_clients(cluster)
    await two.run(*TRIGGERS, "BEGIN", "SET LOCAL event_triggers = off", "ALTER TABLE t ADD c int")
    alter = await waiting(three.start(ALTER))
    await two.run("COMMIT")
    assert (await alter, await two.rows(FIRED)) == ("ok", EACH_ONCE)


MUTANTS = {
    "commands use the catalog that their node has": (
        ddl_runs_before_its_triggers_are_announced,
        (Session.run, "await self.instance.catalog.catch_up()", "pass"),
    ),
    "each attempt announces its rewrite": (
        ddl_is_retried_after_a_change_at_another_node,
        (announce_rewrites, "record.rewritten.add(table.id)", "pass"),
    ),
}


@pytest.mark.parametrize("scene", [scene for scene, _ in MUTANTS.values()])
def test_the_scene_passes(scene):
    run_scene(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_the_scene_notices_the_mutant(name):
    scene, mutation = MUTANTS[name]
    with mutated(*mutation), pytest.raises(AssertionError):
        run_scene(scene)
