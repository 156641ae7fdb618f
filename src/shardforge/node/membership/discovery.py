"""Finds the cluster that a node with an empty disk should join.

`arrival` supplies the addresses: the configured seeds, or those of members that have dialled this node. This module
asks the process at each address to identify itself, and repeats that until `cluster.founding` can decide from the
responses whether the node joins an existing cluster or founds a new one.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection
from typing import Final

from shardforge.cluster.founding import Decision, Presence, decide
from shardforge.errors import DatabaseError, NetworkError
from shardforge.ports import Clock
from shardforge.rpc.calls import NOTHING, Method, unpack
from shardforge.server.peer.endpoint import Endpoint

WHO: Final = Method("who", NOTHING, Presence, 3.0)
"""Asks the process at an address to identify itself. It needs no authentication."""
JOIN_SECONDS = 60.0
PAUSE_SECONDS = 0.25

Ask = Callable[[str], Awaitable[bytes]]
"""Calls `WHO` at an address."""

log = logging.getLogger("shardforge.cluster")


def asking(network: Endpoint) -> Ask:
    """Return a function that calls `WHO` over a node's network."""
    return lambda address: network.ask(address, WHO.name, b"", WHO.seconds)


async def survey(ask: Ask, addresses: Collection[str]) -> tuple[dict[str, Presence], dict[str, DatabaseError]]:
    """Probe the addresses concurrently. Returns the responses and the errors, by address."""
    responses: dict[str, Presence] = {}
    failures: dict[str, DatabaseError] = {}

    async def ask_one(address: str) -> None:
        try:
            responses[address] = unpack(await ask(address), Presence)
        except DatabaseError as error:
            failures[address] = error

    await asyncio.gather(*map(ask_one, sorted(addresses)))
    return responses, failures


async def find_cluster(ask: Ask, own: Presence, clock: Clock) -> Decision:
    """Probe the seed addresses until there are members to join, or this node should found the cluster.

    A node that is in its own seed list waits indefinitely. A node that is not in the list raises NetworkError after
    `JOIN_SECONDS`. Either kind raises if all the other seeds reject it.
    """
    deadline, logged = clock.monotonic_ns() + JOIN_SECONDS * 1e9, ""
    while True:
        responses, failures = await survey(ask, own.seeds)
        decision = decide(own, responses)
        if not decision.awaited:
            return decision
        reasons = "; ".join(sorted({error.message for error in failures.values()}))
        refusals = [error for error in failures.values() if error.sqlstate in ("28000", "42501")]
        if refusals and len(refusals) == len(own.seeds) - bool(decision.listed):
            raise refusals[0]
        if not decision.listed and clock.monotonic_ns() > deadline:
            raise unreachable_cluster_error(reasons or decision.awaited)
        if logged != (logged := f"{decision.awaited}{reasons and f' ({reasons})'}"):
            log.warning("this node waits for its cluster: %s", logged)
        await clock.sleep(PAUSE_SECONDS)


def unreachable_cluster_error(why: object) -> NetworkError:
    """Build the error for a node that gives up joining."""
    return NetworkError(
        f"no node of the cluster could be reached to admit this one: {why}",
        "08006",
        hint="Check the addresses given with --join, and that a majority of the cluster is up.",
    )
