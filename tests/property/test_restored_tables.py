"""A table of any kind is restored beside its original, used and dropped. The living objects notice nothing."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any

import pytest

from shardforge.backup.creation import create
from shardforge.backup.local import LocalCluster
from shardforge.backup.omissions import Omitted
from shardforge.backup.plan import Selection
from shardforge.backup.recovery import restore
from shardforge.node import Node
from shardforge.sim.workloads.backups import memory_archive
from shardforge.sql.catalog.kinds import Descriptor
from shardforge.sql.ddl.database_copies import objects_of
from shardforge.sql.session.session import Session
from shardforge.sql.stored.references import Kind, own_oids, references
from tests.inprocess import run, run_script, run_text, running_node, session_of
from tests.property.table_kinds import SHAPES, features_of, script_of

DEFINITIONS = (
    "SELECT pg_get_indexdef(indexrelid), indisvalid FROM pg_index WHERE indrelid >= 16384",
    "SELECT conrelid::regclass, pg_get_constraintdef(oid) FROM pg_constraint WHERE oid >= 16384",
    "SELECT adrelid::regclass, pg_get_expr(adbin, adrelid) FROM pg_attrdef",
    "SELECT inhrelid::regclass, inhparent::regclass FROM pg_inherits",
    "SELECT pg_get_statisticsobjdef(oid) FROM pg_statistic_ext",
    "SELECT * FROM pg_policies",
    "SELECT * FROM pg_rules WHERE schemaname <> 'pg_catalog'",
    "SELECT * FROM pg_matviews",
    "SELECT * FROM pg_publication_tables",
    "SELECT * FROM pg_sequences",
)
"""What a dump asks for, beside the rows."""


def descriptors(node: Node, database: str = "shardforge") -> dict[int, Descriptor]:
    assert node.instance is not None, "running"
    return {found.id: found for found in objects_of(node.instance.catalog.current(database))}


async def rows(session: Session, query: str) -> list[Any]:
    return sorted((await run_text(session, query))[0], key=str)


async def dump(session: Session) -> dict[str, list[Any]]:
    tables = "SELECT oid::regclass::text FROM pg_class WHERE relkind IN ('r', 'm') AND oid >= 16384"
    queries = [*DEFINITIONS, *(f"SELECT * FROM ONLY {name}" for (name,) in await run(session, tables))]
    return {query: await rows(session, query) for query in queries}


def check_closed(made: Sequence[Descriptor], living: Sequence[Descriptor]) -> None:
    """Restored objects have oids of their own, are linked only to each other, and name nothing that is not there."""
    own, others = ({oid for found in some for oid in own_oids(found) if oid >= 16384} for some in (made, living))
    assert own.isdisjoint(others)
    for found in made:
        for kind, oid in references(found):
            if kind is Kind.LINK:
                assert oid in own, found.name
            elif kind in (Kind.USE, Kind.NAMED):
                assert oid < 16384 or oid in own or oid in others, found.name


async def use(session: Session, shape: str, name: str) -> None:
    """Change the rows and the definition of a table, and drop it."""
    if shape == "a materialized view":
        await run_script(session, f"REFRESH MATERIALIZED VIEW {name}; DROP MATERIALIZED VIEW {name}")
        return
    await run(session, f"INSERT INTO {name} (id, k, note) VALUES (100, 1, 'new'), (101, 7, 'new')")
    await run(session, f"UPDATE {name} SET note = 'changed', k = 9 - k WHERE id % 2 = 0")
    await run(session, f"DELETE FROM {name} WHERE id <= 5")
    assert await run(session, f"SELECT count(*) FROM {name}") == [(17,)]
    if shape != "typed":
        await run_script(session, f"ALTER TABLE {name} ADD fresh int DEFAULT 1; ALTER TABLE {name} RENAME k TO kk")
        await run(session, f"ALTER TABLE {name} DROP note CASCADE")
    await run_script(session, f"TRUNCATE {name}; DROP TABLE {name} {'CASCADE' * ('child' in shape)}")


async def check_copy(shape: str, features: Sequence[str]) -> None:
    async with running_node() as node:
        assert node.instance is not None, "running"
        session, cluster, archive = session_of(node), LocalCluster(node.instance), memory_archive()
        await run_script(session, script_of(shape, features))
        await create(cluster, archive)
        catalog, dumped, original = descriptors(node), await dump(session), await rows(session, "TABLE app.t")

        await restore(cluster, archive, wanted=Selection("shardforge", "app.t", "copy"), accept=tuple(Omitted))
        now = descriptors(node)
        assert {oid: now[oid] for oid in catalog} == catalog
        check_closed([found for oid, found in now.items() if oid not in catalog], list(catalog.values()))
        assert await rows(session, "TABLE app.copy") == original
        assert await run(session, "SELECT count(*) FROM app.copy WHERE other.twice(k) = 8 AND id > 3") == [(2,)]
        await dump(session)
        await use(session, shape, "app.copy")
        assert descriptors(node) == catalog
        assert await dump(session) == dumped

        await restore(cluster, archive, wanted=Selection("shardforge", "", "twin"), accept=tuple(Omitted))
        twin = session_of(node, database="twin")
        check_closed(list(descriptors(node, "twin").values()), [])
        assert {oid for found in descriptors(node, "twin").values() for oid in own_oids(found)}.isdisjoint(
            oid for found in catalog.values() for oid in own_oids(found) if oid >= 16384
        )
        assert {**await dump(twin), DEFINITIONS[-1]: None} == {**dumped, DEFINITIONS[-1]: None}  # sequences may skip
        await run(twin, "DROP SCHEMA app, other CASCADE")
        assert descriptors(node) == catalog
        assert await dump(session) == dumped


@pytest.mark.parametrize("shape", SHAPES)
async def test_a_copy_with_every_feature_shares_nothing(shape: str) -> None:
    await check_copy(shape, features_of(shape))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
async def test_a_copy_with_some_features_shares_nothing(seed: int) -> None:
    chance = random.Random(seed)
    shape = chance.choice(list(SHAPES))
    features = features_of(shape)
    await check_copy(shape, chance.sample(features, chance.randint(1, min(len(features), 8))))


@pytest.mark.parametrize("shape", SHAPES)
async def test_a_table_works_in_a_cluster_that_has_nothing_of_what_it_names(shape: str) -> None:
    """The other cluster has given the same oids to other objects."""
    archive = memory_archive()
    async with running_node() as node, running_node() as target:
        assert node.instance is not None, "running"
        assert target.instance is not None, "running"
        await run_script(session_of(node), script_of(shape, (one for one in features_of(shape) if one != "a row type")))
        await create(LocalCluster(node.instance), archive)
        session = session_of(target)
        await run_script(session, "".join(f"CREATE TABLE s{n} (id serial PRIMARY KEY);" for n in range(20)))
        catalog = descriptors(target)

        await restore(
            LocalCluster(target.instance), archive, wanted=Selection("shardforge", "app.t"), accept=tuple(Omitted)
        )
        check_closed([found for oid, found in descriptors(target).items() if oid not in catalog], [])
        assert await rows(session, "TABLE app.t") == await rows(session_of(node), "TABLE app.t")
        await dump(session)
        await use(session, "" if shape == "a materialized view" else shape, "app.t")
        await run(session, "DROP SCHEMA app, other CASCADE")
        assert descriptors(target) == catalog
