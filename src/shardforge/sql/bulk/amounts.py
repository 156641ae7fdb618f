"""Estimates the rows and bytes in key spans without scanning them.

The size functions and TRUNCATE use this, and so does DDL that must decide whether a table is large enough for a bulk
worker. The spans are split by shard. Each shard's leader samples its data or consults its file metadata, and the
results are summed. A session with stale reads uses this node's replicas instead.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import add

from shardforge.ids import INFINITY, Bounds
from shardforge.scheduler.yielding import run_preemptible
from shardforge.shard.calls.stored import AskTally, Measure
from shardforge.shard.client.client import Shard, ask_all
from shardforge.shard.client.router import Routed, Router
from shardforge.shard.leader.stored import stored_amount, stored_tally
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.storage.estimation import Amount
from shardforge.storage.tally import Tally
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.stale.reader import checked


def by_shard(coordinator: Coordinator, spans: Sequence[Bounds]) -> dict[Shard, list[Bounds]]:
    """Split the spans by shard."""
    return _parts(coordinator.router, spans)


def _parts[R: Routed](router: Router[R], spans: Sequence[Bounds]) -> dict[R, list[Bounds]]:
    found: dict[R, list[Bounds]] = {}
    for start, end in spans:
        for shard, low, high in router.shards_of(start, end):
            found.setdefault(shard, []).append((low, high))
    return found


async def tally_in(coordinator: Coordinator, spans: Sequence[Bounds], accounts: Sequence[bytes]) -> Tally:
    """Return the stored bytes of each of `accounts`, which identify tables or indexes. Raises 57P03.

    It makes one call to each shard in the spans.
    """
    if coordinator.stale is not None:
        replicas = _parts(coordinator.stale.router, spans)
        found = [await stored_tally(checked(one, INFINITY).engine, one.descriptor, accounts) for one in replicas]
    else:
        while True:  # a shard reports its whole range, so retry all of them after a split or a merge
            shards = by_shard(coordinator, spans)
            responses = await ask_all([(shard, AskTally(accounts)) for shard in shards])
            found = [answer.tally for answer in responses if answer is not None]
            if len(found) == len(shards):
                break
    sizes = [0] * len(accounts)
    for one in found:
        sizes = list(map(add, sizes, one.sizes))
    return Tally(sizes, all(one.complete for one in found))


async def amount_in(
    coordinator: Coordinator, spans: Sequence[Bounds], space: IndexSpace | None = None, *, enough: int = 0
) -> Amount:
    """Estimate the rows and bytes in the spans, counting only the index `space` if given. Raises 57P03.

    If `enough` is not 0, counting may stop once that many rows have been found.
    """
    owned = b"" if space is None else space.owner_filter()
    total, owns = Amount(0, 0, 0), None if space is None else space.owner()
    if coordinator.stale is not None:
        replicas = _parts(coordinator.stale.router, spans)
        for replica, parts in replicas.items():
            call = Measure(parts, owned, sum(map(len, replicas.values())), enough)
            total = total.plus(await run_preemptible(stored_amount, checked(replica, INFINITY).engine, call, owns))
        return total
    while spans:
        shards = by_shard(coordinator, spans)
        count = sum(map(len, shards.values()))
        calls: list[tuple[Shard, Measure]] = []
        for shard, parts in shards.items():
            call = Measure(parts, owned, count, enough)
            reader = None if shard.local is None else shard.local.applied
            if reader is None or not reader.is_current():
                calls.append((shard, call))
                continue
            total = total.plus(await run_preemptible(stored_amount, reader.engine, call, owns))
            if 0 < enough <= total.rows:
                return total
        spans = []
        for (shard, _), response in zip(calls, await ask_all(calls), strict=True):
            if response is None:
                spans += shards[shard]
            else:
                total = total.plus(response.amount)
    return total
