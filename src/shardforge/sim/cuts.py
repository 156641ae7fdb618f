"""Cuts individual links in a simulated cluster, and checks that the cluster makes progress while they are cut.

In such a partial partition, for example, nodes 1 and 2 cannot reach each other, but both reach node 3. Other faults
could justify any delay, so a run with these trials injects no others. Each trial cuts links while leaving a
well-connected majority, and may restart a node at one end of a cut link. Within `PROGRESS_SECONDS` a majority must
serve, and the other nodes must refuse clients instead of hanging. After the links heal, all nodes must serve again. The
checks use only what clients observe.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from itertools import combinations
from typing import Final

from shardforge.cluster.links import ROUND_SECONDS, Link
from shardforge.cluster.probation import PROBATION_ROUNDS_MAX
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.sim.cluster import SimNode
from shardforge.sim.world import World

PROGRESS_SECONDS: Final = 10.0
"""The time after a cut within which a majority of nodes must have executed every kind of statement."""
ANSWER_SECONDS: Final = 1.5
"""The part of PROGRESS_SECONDS that is allowed for the statements themselves."""
STEADY_SECONDS: Final = 4.0  # how long the nodes' roles must then stay unchanged
RETURN_SECONDS: Final = PROBATION_ROUNDS_MAX * ROUND_SECONDS + 2 * PROGRESS_SECONDS
SETTLE_SECONDS: Final = 3.0
TICK_SECONDS: Final = 0.1
CUTS_MAX: Final = 6
RESTART_PROBABILITY: Final = 0.3  # the probability that a trial restarts a node
ROWS: Final = 16
REFUSED: Final = "refused"
TABLE: Final = "beside_cuts"


def cut_link(world: World, link: Link) -> Callable[[], None]:
    """Cut a link, and return a function that heals it.

    The seed chooses how: drop messages in both directions, drop them in one direction, or block the connections that
    one side opens.
    """
    links, is_two_way = world.random.choice([(world.cut, True), (world.cut, False), (world.blocked, False)])
    pairs: set[tuple[NodeId, NodeId]] = {link, (link.target, link.source)} if is_two_way else {link}
    links.update(pairs)
    return lambda: links.difference_update(pairs)


async def failures_at(nodes: Sequence[SimNode]) -> dict[NodeId, str]:
    """Run every kind of statement on all nodes concurrently. Returns the reason for each node that failed."""
    outcomes = await asyncio.gather(*(_try_everything(node) for node in nodes))
    return {node.id: outcome for node, outcome in zip(nodes, outcomes, strict=True) if outcome}


async def _try_everything(node: SimNode) -> str:
    table, driver, statement = f"{TABLE}_{node.id}", node.connect(), "the login"
    try:
        async with asyncio.timeout(ANSWER_SECONDS):
            await driver.log_in()
            if (await driver.execute("SHOW in_hot_standby"))[0] == [("on",)]:  # it has lost all its links
                return REFUSED
            for statement in (
                f"LISTEN {TABLE}",
                f"CREATE TABLE {table} (id int PRIMARY KEY)",
                f"INSERT INTO {table} SELECT generate_series(1, {ROWS})",
                f"ALTER TABLE {table} ADD COLUMN n int",
                f"SELECT count(*), pg_advisory_xact_lock(hashtext('{TABLE}')), pg_notify('{TABLE}', '') FROM {table}",
                f"DROP TABLE {table}",
            ):
                await driver.execute(statement)
    except TimeoutError:
        return f"{statement} hangs"
    except DatabaseError as error:
        return REFUSED if statement == "the login" and error.sqlstate == "57P03" else f"{statement}: {error!r}"
    finally:
        driver.close()
    return ""


async def check_cut(world: World, nodes: Sequence[SimNode], voting: Collection[NodeId]) -> list[str]:
    """Return the violations after links were cut in a way that lets a majority of `voting` keep serving."""
    await asyncio.sleep(PROGRESS_SECONDS - ANSWER_SECONDS)
    failed = await failures_at(nodes)
    reachable = {node.id for node in nodes if node.id not in failed}
    for _ in nodes:  # ignore nodes that receive no messages: they count as down, so their clients may hang
        reachable |= {node for node in failed if any(_hears(world, node, other) for other in reachable)}
    slow = {node: why for node, why in failed.items() if why != REFUSED and node in reachable}
    violations = [f"node {node} neither serves nor refuses: {why}" for node, why in slow.items()]
    violations += [f"node {node} is ready, though it does not serve" for node in failed if nodes[node - 1].serves]
    if 2 * len(failed.keys() & voting) >= len(voting):
        violations.insert(0, f"no progress during a cut: {failed}")
    before = _roles(nodes)
    await asyncio.sleep(STEADY_SECONDS)
    if _roles(nodes) != before:
        violations.append("nodes begin or cease to serve, or the controller moves, while the same links stay cut")
    return violations


async def wait_all_recovered(nodes: Sequence[SimNode], is_back: Callable[[SimNode], bool]) -> bool:
    """Wait until `is_back` is true for all nodes, and return whether that happened in time.

    The timeout covers the longest period for which a cluster distrusts a link or node that has recovered.
    """
    for _ in range(round(RETURN_SECONDS / TICK_SECONDS)):
        if all(map(is_back, nodes)):
            return True
        await asyncio.sleep(TICK_SECONDS)
    return False


def _hears(world: World, node: NodeId, other: NodeId) -> bool:
    """Whether `node` receives the other node's requests or its responses."""
    can_ask = (node, other) not in world.cut | world.blocked
    return (other, node) not in world.cut and (can_ask or (other, node) not in world.blocked)


def _roles(nodes: Sequence[SimNode]) -> list[tuple[object, bool]]:
    return [(node.serves and node.instance, node.controller is None) for node in nodes]


class CutTrials:
    """Runs link-cut trials in sequence. `voting` lists the nodes that are not observers."""

    def __init__(self, world: World, nodes: Sequence[SimNode], voting: Collection[NodeId]) -> None:
        self.violations: list[str] = []
        self.count = 0
        self._world = world
        self._nodes = nodes
        self._voting = voting

    async def run(self, seconds: float) -> None:
        """Start trials for `seconds`, and run at least one. All nodes must be serving again at the end."""
        loop = asyncio.get_running_loop()
        end = loop.time() + seconds
        while await self._all_serve() and not self.violations and (not self.count or loop.time() < end):
            await asyncio.sleep(self._world.random.uniform(1, SETTLE_SECONDS))
            await self._trial()

    async def _all_serve(self) -> bool:
        if not await wait_all_recovered(self._nodes, lambda node: node.serves):
            self.violations.append("a node is not let back after its links have healed")
            return False
        return True

    async def _trial(self) -> None:
        world, links = self._world, self._choose()
        self.count += 1
        heals = [cut_link(world, link) for link in links]
        what = f"lost {sorted(map(tuple, world.cut))}, blocked {sorted(map(tuple, world.blocked))}"
        if links and world.random.random() < RESTART_PROBABILITY:
            node = self._nodes[world.random.choice(links[0]) - 1]
            what += f", node {node.id} restarts"
            await node.crash()
            node.start()
        self.violations += [f"{wrong} ({what})" for wrong in await check_cut(world, self._nodes, self._voting)]
        for heal in heals:
            heal()

    def _choose(self) -> list[Link]:
        rng = self._world.random
        links: list[Link] = []
        for _ in range(rng.randint(1, CUTS_MAX)):
            link = Link(*rng.sample([node.id for node in self._nodes], 2))
            if self._leaves_a_majority([*links, link]):
                links.append(link)
        return links

    def _leaves_a_majority(self, links: Sequence[Link]) -> bool:
        """Whether some majority of voting nodes stays fully connected without `links`, and can lead every shard.

        For each shard, that majority must include one of the shard's voters, and reach most of those voters directly or
        through other nodes.
        """
        apart = {frozenset(link) for link in links}
        hosts = [node.host for node in self._nodes if node.host is not None]
        groups = {replica.group.members.voters for host in hosts for replica in host.live if replica.group.is_leader}

        def can_serve(majority: Sequence[NodeId]) -> bool:
            reachable = set(majority)
            for _ in self._nodes:
                reachable |= {node.id for node in self._nodes if any({node.id, one} not in apart for one in reachable)}
            led = (set(majority) & set(voters) and 2 * len(reachable & set(voters)) > len(voters) for voters in groups)
            return all(led) and all({*pair} not in apart for pair in combinations(majority, 2))

        return any(map(can_serve, combinations(sorted(self._voting), len(self._voting) // 2 + 1)))
