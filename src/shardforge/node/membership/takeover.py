"""Decides whether this process may act as its node: it resumes, takes over the id, or stops permanently.

A data directory can be copied, and two processes must never vote as the same node. A process that starts at its last
address with its original files simply resumes. One that starts at a new address, or on copied files, takes over:

1. It waits until no other process has responded as this node for `SILENCE_SECONDS`.
2. It picks a higher *claim*, the fencing number for its id, and has the other members (its *witnesses*) persist it.
   From then on they reject the previous process, which is *superseded*.
3. Each witness responds with a *testimony*, which includes an *account* of the Raft progress of each of its replicas.
4. From the accounts it computes *floors*: for each shard, an upper bound on what the previous process may have voted
   for or acknowledged. It persists them, and starts its replicas.

A process whose disk was rolled back in place needs no new claim. It gets its floors once a peer has detected the
rollback. `cluster.claims` defines the rules, and docs/internals/identity.md explains them.

Invariant: a process that does not hold its id starts no replica, and has no connection as a member.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress
from math import inf
from random import Random
from typing import Final

from msgspec.structs import replace

from shardforge.cluster.claims import (
    RANDOM_BITS,
    Inquiry,
    Record,
    Testimony,
    awaited,
    claim_above,
    floors_of,
    lost_commits,
    objection,
    runs_elsewhere,
)
from shardforge.errors import DatabaseError, StorageError
from shardforge.ids import NodeId, ShardId
from shardforge.node.agent import NodeAgent
from shardforge.node.membership.identity import LocalIdentity
from shardforge.node.membership.record import SupersededError, files_identity, is_copy, read_record
from shardforge.node.membership.rollbacks import Histories, RollbackWatch
from shardforge.node.membership.witness import INQUIRE, Witness, accounts_of, is_rival, presence_at
from shardforge.ports import Clock
from shardforge.rpc.calls import pack, unpack
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Tasks, spawn
from shardforge.shard.host.floors import raise_term, renew_promise
from shardforge.shard.host.host import Host

SILENCE_SECONDS: Final = 4.0
"""How long the old address must be silent before a takeover."""
PAUSE_SECONDS: Final = 0.25

log = logging.getLogger("shardforge.cluster")


class Claimant:
    """One process's claim to its node's id. Its methods raise SupersededError."""

    def __init__(self, host: Host, peering: NodeAgent, local: LocalIdentity, clock: Clock, *, founder: bool) -> None:
        network, record, files = local.network, read_record(local.disk), files_identity(local.disk)
        self._node = host.node
        self._host = host
        self._peering = peering
        self._network = network
        self._clock = clock
        self.has_founded = founder or record.founded
        self._record, self._written = replace(record, founded=self.has_founded), record
        if network.claims.holds:  # only a node that has just got its identity holds it already
            self._record = replace(self._record, born_us=clock.wall_us(), born_at=local.configured_address)
        self.has_moved = self._record.born_at != local.configured_address
        self._write = local.persist_record
        self._write_lock = asyncio.Lock()
        self._files = files
        self._same_files = bool(files) and files == record.files
        self._is_copy = is_copy(files, record.files)
        self._seeds = local.seeds
        self._home = record.address or dict(peering.book.nodes).get(host.node, "")
        self._answers_at_last_address = False
        """Whether this same process responds at the node's last address, which is then just an alias of its own."""
        self._silent_since = inf
        self._places: set[str] = set()
        """Additional addresses to query, which witnesses have reported."""
        self._logged_waiting: set[NodeId] = set()
        self._claims = claims = network.claims
        claims.own, claims.known, claims.born_us = record.claim, dict(record.known), self._record.born_us
        host.floors, host.detours.admit = record.floors, claims.admit
        self._witness = Witness(host, peering, network, self._persist)
        self._rollbacks = RollbackWatch(host, peering, clock, record.histories, self._persist_histories)
        self._testimonies: dict[str, Testimony] = {}
        """The testimonies collected since a peer detected a rollback."""

    # ---- startup ---------------------------------------------------------------------------------

    def _resume(self) -> bool:
        """Take the id if that needs no check with other nodes. Returns whether this process holds it."""
        stays = self._record.settled and self._same_files and self._home == self._peering.address()
        if self._claims.holds or stays or len(self._peering.book.nodes) <= 1:
            self._take_id()
        return self._claims.holds

    async def begin(self) -> bool:
        """Check whether another process is acting as this node. Returns False if this one must `take_over` the id."""
        meta = self._host.find_meta()
        if not self._claims.holds and meta is not None and meta.group.alone and self._home == self._peering.address():
            await self.check(seeds=False)  # a sole voter would serve immediately, before any node could reject it
        if self._resume() or not self._record.settled:
            return self._claims.holds
        if self._home == self._peering.address():
            await self._probe_last_address()
            if self._is_copy:
                return False
        else:
            testimonies = await self._query_witnesses()
            if not (self._answers_at_last_address or (self._same_files and self._awaited(testimonies))):
                return False
            self._use_addresses(testimonies)  # a process on the original files need not wait for a witness that is down
        self._take_id()
        return True

    async def take_over(self) -> None:
        """Take over the id. This may wait indefinitely."""
        claims = [self._claims.own, *(one.claim for one in (await self._await_silence()).values())]
        self._claims.own = claim_above(claims, Random(self._claims.run).getrandbits(RANDOM_BITS))
        await self._insist(replace(self._record, claim=self._claims.own, settled=False))
        testimonies: dict[str, Testimony] = {}
        while True:
            testimonies |= await self._inquire(self._everywhere() - testimonies.keys(), moves=True, takes_over=True)
            await self.stop_if(objection(self._node, self._claims.own, testimonies.values()))
            if not self._waits_for(self._awaited(testimonies)):
                break
            await self._clock.sleep(PAUSE_SECONDS)
        await self._set_floors(testimonies)
        self._use_addresses(testimonies)
        self._take_id()
        log.info("node %d has moved from %s to %s", self._node, self._home, self._peering.address())

    async def _set_floors(self, testimonies: dict[str, Testimony]) -> None:
        """Persist the floors, and enforce them on the replicas."""
        floors = floors_of(self._node, accounts_of(self._host, self._node), testimonies.values(), self._has_entry)
        await self._insist(
            replace(self._record, address=self._peering.address(), files=self._files, settled=True, floors=floors)
        )
        self._host.floors = floors
        for replica in self._host.replicas:
            replica.group.rouse()
            renew_promise(replica.group.raft, self._clock.monotonic_ns() // 1000)
            if replica.id in floors and not replica.group.alone:
                raise_term(replica.group.raft, floors[replica.id])
        self._rollbacks.note_floors()

    async def _await_silence(self) -> dict[str, Testimony]:
        """Wait until all witnesses have found the old address silent for long enough.

        Returns their last testimonies.
        """
        while True:
            testimonies = await self._query_witnesses()
            is_over = self._same_files or self._now() - self._silent_since >= SILENCE_SECONDS
            if not self._waits_for(self._awaited(testimonies)) and is_over:
                return testimonies
            await self._clock.sleep(PAUSE_SECONDS)

    async def _probe_last_address(self) -> None:
        """Check which process responds at the node's last address."""
        presence, claims = await presence_at(self._network, self._home, self._node), self._claims
        await self.stop_if(runs_elsewhere(self._node, self._home) if is_rival(presence, claims.run, claims.own) else "")
        self._answers_at_last_address = presence is not None and presence.run == claims.run

    async def _query_witnesses(self) -> dict[str, Testimony]:
        """Query the old address and all witnesses, without making a claim."""
        self._silent_since = min(self._silent_since, self._now())
        inquiry = spawn(self._inquire(self._everywhere(), moves=True))
        try:
            await self._probe_last_address()
            testimonies = await inquiry
        finally:
            inquiry.cancel()
        if self._awaited(testimonies):  # a missing witness may be in contact with the original
            self._silent_since = inf
        accounts = accounts_of(self._host, self._node)
        why = objection(self._node, self._claims.own, testimonies.values(), self._peering.address())
        await self.stop_if(why or lost_commits(self._node, accounts, testimonies.values()))
        return testimonies

    def _everywhere(self) -> set[str]:
        members = {address for node, address in self._peering.book.nodes if node != self._node}
        return members | self._places | {*self._seeds, *self._witness.askers.values()}

    def _awaited(self, testimonies: dict[str, Testimony]) -> set[NodeId]:
        book, own = self._peering.book, accounts_of(self._host, self._node)
        return awaited(self._node, own, testimonies.values(), dict(book.nodes), book.observers)

    def _waits_for(self, nodes: set[NodeId]) -> bool:
        if nodes and nodes != self._logged_waiting:
            self._logged_waiting = nodes
            log.warning(
                "node %d was at %s, and its disk was moved or restored. It waits until these nodes answer: %s."
                " Start them, name their new addresses in --join, or decommission them",
                self._node,
                self._home,
                ", ".join(map(str, sorted(nodes))),
            )
        return bool(nodes)

    def _has_entry(self, shard: ShardId, term: int, index: int) -> bool:
        replica = self._host.find(shard)
        group = None if replica is None else replica.group
        return group is not None and (index <= group.commit_index or group.raft.log.matches(index, term))

    def _use_addresses(self, testimonies: dict[str, Testimony]) -> None:
        """Adopt the addresses at which the witnesses responded.

        A witness that does not hold its own id yet is skipped. It announces its address when it takes over.
        """
        members = dict(self._peering.book.nodes)
        for address, one in testimonies.items():
            if one.holds and one.witness in members:
                self._peering.network.set_address(one.witness, address)

    def _take_id(self) -> None:
        self._claims.holds, self._host.detours.claim = True, self._claims.own

    def _now(self) -> float:
        return self._clock.monotonic_ns() / 1e9

    # ---- while running ---------------------------------------------------------------------------

    async def watch_disks(self, owner: Tasks) -> None:
        """Publish this run, and start tracking the members' histories. Call this before the replicas start."""
        self._rollbacks.note_start()
        with suppress(StorageError):  # the job retries
            await self._rollbacks.save()
            await self._persist()  # a single node saves no histories, but must persist that it founded the cluster
        job = Job("disk history", Lifetime.PROCESS, self._check_disk, self._rollbacks.until_due, backoff=(0.25, 1.0))
        _ = self._host.jobs.start(job, owner)

    async def _check_disk(self) -> None:
        """Save the histories. After a rollback, query the missing witnesses, and set floors once all have responded."""
        await self._rollbacks.save()
        if self._rollbacks.is_behind:
            self._testimonies |= await self._inquire(self._everywhere() - self._testimonies.keys(), moves=True)
            if not self._waits_for(self._awaited(self._testimonies)):
                testimonies, self._testimonies = self._testimonies, {}
                await self._set_floors(testimonies)

    async def check(self, *, seeds: bool) -> None:
        """Ask the members that are not connected, and optionally the seeds, whether this process is superseded."""
        network, nodes = self._peering.network, self._peering.book.nodes
        addresses = {address for node, address in nodes if node != self._node and not network.is_clear(node)}
        if addresses:
            testimonies = await self._inquire(addresses.union(self._seeds) if seeds else addresses)
            await self.stop_if(objection(self._node, self._claims.own, testimonies.values()))

    async def persist_address(self) -> None:
        """Persist this node's address for its next start.

        A single-node cluster skips this, because it has no peers that a copy of its directory could confuse.
        """
        if len(self._peering.book.nodes) > 1:
            self._record = replace(self._record, address=self._peering.address(), files=self._files)
            try:
                await self._persist()
            except StorageError as error:  # the next start just has to check more
                log.debug("the node's address could not be stored: %s", error)

    async def _inquire(
        self, addresses: Collection[str], *, moves: bool = False, takes_over: bool = False
    ) -> dict[str, Testimony]:
        """Query the witnesses, and return the testimonies of those that respond, by address."""
        claims, cluster = self._claims, self._network.cluster_id
        body = pack(Inquiry(cluster, self._node, claims.run, self._peering.address(), claims.own, moves, takes_over))
        found: dict[str, Testimony] = {}

        async def ask(address: str) -> None:
            try:
                found[address] = unpack(
                    await self._network.ask(address, INQUIRE.name, body, INQUIRE.seconds), Testimony
                )
            except DatabaseError as error:
                log.debug("there is no witness at %s: %s", address, error)

        await asyncio.gather(*(ask(address) for address in sorted(addresses) if address))
        self._places.update(address for one in found.values() for address in one.addresses)
        return found

    async def stop_if(self, why: str) -> None:
        """Stop permanently, unless `why` is empty."""
        if not why:
            return
        self._claims.holds, self._record = False, replace(self._record, superseded=why)
        try:
            await self._persist()
        except StorageError as error:  # the next start will stop for the same reason, if it still applies
            log.warning("the data directory could not be marked as superseded: %s", error)
        fatal = SupersededError(why)
        log.error("%s. %s", fatal.message, fatal.hint)
        raise fatal

    # ---- persistence -----------------------------------------------------------------------------

    async def _persist(self) -> None:
        """Persist the record, with the currently known claims. Raises StorageError."""
        async with self._write_lock:
            record = replace(self._record, known=dict(self._claims.known))
            if record != self._written:
                await self._write(record)
                self._written = record

    async def _persist_histories(self, histories: Histories) -> None:
        self._record = replace(self._record, histories=histories)
        await self._persist()

    async def _insist(self, record: Record) -> None:
        """Persist a record, retrying until that succeeds."""
        self._record = record
        while True:
            try:
                return await self._persist()
            except StorageError as error:
                log.warning("node %d cannot move before its disk takes writes: %s", self._node, error)
            await self._clock.sleep(SILENCE_SECONDS)
