"""Rule R7, scene by scene: each passes on the product, and fails when one part of the rule is taken out."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.rpc.peers import PeerGroup
from shardforge.rpc.processes import ProcessCalls
from shardforge.shard.calls.controller import Allocate, Renew
from shardforge.sql.catalog.sharing import journal, remote_locks
from shardforge.sql.catalog.sharing.publisher import PUBLISHED
from shardforge.sql.catalog.sharing.remote_locks import RELEASE, REQUEST, RemoteLocks
from shardforge.sql.catalog.sharing.strong_locks import StrongLocks
from shardforge.sql.catalog.store import CatalogStore
from tests.sim.mutation import mutated
from tests.sim.scenes import run_scene
from tests.sim.test_ddl import LOCK, clients_with_table, waiting

UNIQUE = "CREATE UNIQUE INDEX ON t (n)"
DUPLICATE = "INSERT INTO t VALUES (2, 1)"


async def ddl_waits_for_a_writer_of_another_node(cluster):
    _, two, three = await clients_with_table(cluster)
    await three.run("BEGIN", DUPLICATE)
    index = await waiting(two.start(UNIQUE))
    await three.run("COMMIT")
    assert await index == "23505"


async def ddl_waits_for_a_living_process_that_it_cannot_reach(cluster):
    _, two, three = await clients_with_table(cluster)
    held = cluster.hold(REQUEST, sender=2, to=3, count=None)
    index = await waiting(two.start(UNIQUE), 6)
    await three.run(DUPLICATE)
    held.drop()
    assert await index == "23505"


async def a_writer_behind_ddl_has_the_new_definition(cluster):
    _, two, three = await clients_with_table(cluster)
    await two.run("BEGIN", UNIQUE)
    insert = await waiting(three.start(DUPLICATE))
    held = cluster.hold(PUBLISHED, to=3, count=None)
    commit = await waiting(two.start("COMMIT"))
    assert await insert == "23505"
    held.release()
    assert await commit == "ok"


async def a_process_dies_between_its_commit_and_the_announcement(cluster):
    _, two, three = await clients_with_table(cluster)
    await two.run("BEGIN", UNIQUE)
    insert = await waiting(three.start(DUPLICATE))
    cluster.hold(RELEASE, sender=2, count=None)
    cluster.hold(PUBLISHED, sender=2, count=None)
    await waiting(two.start("COMMIT"))
    await cluster.crash(2)
    assert await insert == "23505"


async def a_request_comes_after_its_transaction(cluster):
    _, two, three = await clients_with_table(cluster)
    late = cluster.hold(REQUEST, to=3)
    await two.run(*LOCK, "COMMIT")
    late.release()
    await asyncio.sleep(0.1)
    assert await three.outcome("SET lock_timeout = 500", "SELECT * FROM t") == "ok"


async def an_entry_is_read_slowly_while_later_ones_are_installed(cluster):
    _, two, _ = await clients_with_table(cluster)
    catalog = cluster[2].instance.catalog
    entry = await cluster[2].begin(journal.read(catalog.coordinator, catalog.position))
    await two.run(UNIQUE)
    catalog.install(*entry)
    assert await two.outcome(DUPLICATE) == "23505"


async def a_process_joins_while_a_table_is_locked(cluster):
    _, two, _ = await clients_with_table(cluster)
    await two.run("BEGIN", UNIQUE)
    await cluster.restart(3)
    insert = await waiting((await cluster.session(3)).start(DUPLICATE))
    await two.run("COMMIT")
    assert await insert == "23505"


async def a_process_joins_when_all_others_have_just_granted_a_lock(cluster):
    _, two, _ = await clients_with_table(cluster)
    catalog, joined = cluster[2].instance.catalog, asyncio.Event()
    catch_up = catalog.catch_up

    async def slowly():
        await joined.wait()
        await catch_up()

    catalog.catch_up = slowly
    lock = await waiting(two.start(*LOCK))
    await cluster.restart(3)
    three = await cluster.session(3)
    await three.run("BEGIN", DUPLICATE)
    joined.set()
    await waiting(lock)
    await three.run("COMMIT")
    assert await lock == "ok"


async def a_process_joins_while_another_hears_nothing_from_the_controller(cluster):
    _, two, _ = await clients_with_table(cluster)
    await two.run("BEGIN", UNIQUE)
    news = [cluster.hold(call, sender=2, count=None) for call in (Allocate, Renew)]
    restart = asyncio.create_task(cluster.restart(3))
    await asyncio.wait({restart}, timeout=1.5)
    assert not restart.done() or cluster[3].store.membership.incarnation in cluster[2].store.membership.roster
    rollback = two.start("ROLLBACK")
    for held in news:
        held.release()
    await asyncio.gather(restart, rollback)
    assert await (await cluster.session(3)).outcome("SET lock_timeout = 500", DUPLICATE) == "ok"


MUTANTS = {
    "DDL waits for nobody": (
        ddl_waits_for_a_writer_of_another_node,
        (StrongLocks._take, "if not all(answers.values()):", "if False:"),
    ),
    "silence taken for death": (
        ddl_waits_for_a_living_process_that_it_cannot_reach,
        (
            PeerGroup.ask,
            "await self.membership.calls.everywhere(method, argument, self.others)",
            "dict.fromkeys(self.others if method.gives is bool else (), True)"
            " | await self.membership.calls.gather(method, argument)",
        ),
    ),
    "DDL unlocks before it publishes": (
        a_writer_behind_ddl_has_the_new_definition,
        (RemoteLocks._on_release, "await self._reach(standing.position)", "pass"),
    ),
    "notes of the dead go before the catalog is read": (
        a_process_dies_between_its_commit_and_the_announcement,
        (PeerGroup._forget, "await self.persist(self._catch_up)", "pass"),
    ),
    "old table locks come back": (
        a_request_comes_after_its_transaction,
        (remote_locks._Sender.note_for, "if self.has_ended(holder.serial):", "if False:"),
    ),
    "old definitions replace new ones": (
        an_entry_is_read_slowly_while_later_ones_are_installed,
        (CatalogStore.install, "if revision.position > self.position:", "if True:"),
    ),
    "newcomers do not ask for locks": (
        a_process_joins_while_a_table_is_locked,
        (RemoteLocks.learn, "(await self._peers.ask(IN_FORCE, None))", "{}"),
    ),
    "DDL overlooks newcomers": (
        a_process_joins_when_all_others_have_just_granted_a_lock,
        (StrongLocks._take, "for incarnation in membership.roster", "for incarnation in answers"),
    ),
    "newcomers serve before they are listed": (
        a_process_joins_while_another_hears_nothing_from_the_controller,
        (ProcessCalls._on_call, "not await process.is_listed(sender) or ", ""),
    ),
}


@pytest.mark.parametrize("scene", list(dict.fromkeys(scene for scene, _ in MUTANTS.values())))
@pytest.mark.interpreted  # a scene replaces a method, which compiled classes refuse
def test_the_scene_passes(scene):
    run_scene(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_the_scene_notices_the_mutant(name):
    scene, mutation = MUTANTS[name]
    with mutated(*mutation), pytest.raises(AssertionError):
        run_scene(scene)
