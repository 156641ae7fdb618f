"""Probes the links to all other nodes, and reacts to cut links (docs/internals/links.md).

In each round, a node probes every other node, updates its table of links (`cluster.links`), and computes its *detours*:
routes through other nodes around its cut links. The controller, which leads the meta shard, then decides which nodes
are *excluded* from serving, so that all serving nodes can reach each other. This *verdict* is piggybacked on the
probes. An excluded node transfers its leaderships, including the meta shard's, and ends its incarnation (its membership
on the roster, the controller's list of live processes).

The probes also carry latency measurements (`sick_watch`). A *sick* node, which is much slower than the others,
transfers its leaderships too.

None of this depends on the roster, a timestamp or a commit, because a cut can block any of them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

import msgspec

from shardforge.cluster.exclusion import excluded_nodes
from shardforge.cluster.links import DOUBT_ROUNDS, ROUND_SECONDS, Connectivity, LinkReport, LinkTable, describe_faults
from shardforge.ids import NodeId
from shardforge.node.reports import AddressBook
from shardforge.node.sick_watch import SickWatch
from shardforge.rpc.calls import Calls, Method
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Signal, Tasks
from shardforge.shard.calls.controller import Leave
from shardforge.shard.replica.replica import Replica
from shardforge.shard.services import ShardServices

SHORTEST_ROUND_SECONDS: Final = 0.8 * ROUND_SECONDS
TIMER_SECONDS: Final = 0.01
"""The tolerance for a timer that fires early."""
EXTRA_PROBES: Final = 2
EXTRA_PROBE_SECONDS: Final = 0.1
"""While a link is slow, `EXTRA_PROBES` extra probes are sent at this interval, to detect packet loss sooner."""

log = logging.getLogger("shardforge.cluster")


class Verdict(msgspec.Struct, frozen=True, array_like=True):
    """The nodes that a controller has excluded."""

    age: tuple[int, int] = (0, 0)
    """The meta shard's term and an increasing counter. A larger value is newer."""
    excluded: frozenset[NodeId] = frozenset()


class Probe(msgspec.Struct, frozen=True, array_like=True):
    """A node's knowledge of the links. Both the request and the response have this type."""

    verdict: Verdict
    reports: list[LinkReport]


PROBE: Final = Method("probe", Probe, Probe)


class LinkWatch:
    """Watches one node's links for as long as the node runs."""

    def __init__(self, services: ShardServices, book: Callable[[], AddressBook]) -> None:
        self.health = SickWatch(services, book)
        self.verdict = Verdict()
        self.changed = Signal()
        """Sent when this node becomes excluded, or may serve again."""
        self._services = services
        self._host = services.host
        self._calls = Calls(self._host.node, services.network, lambda: services.controller)
        self._book = book
        self._table = LinkTable(self._host.node, services.clock.wall_us())
        self._progress: dict[NodeId, int] = {}
        """`Network.progress` of each other node, at the end of the last round."""
        self._decision_inputs: tuple[int, Verdict, Connectivity, frozenset[NodeId]] | None = None
        """The inputs of this node's last decision, which is recomputed only when one of them changes.

        They are the meta shard's term, the previous verdict, the links and the badly linked nodes.
        """
        self._extra_probes = 0
        self._tasks = Tasks()
        self._calls.answer(PROBE, self._on_probe)

    @property
    def links(self) -> Connectivity:
        """The state of all links, as known to this node."""
        return self._table.connectivity()

    @property
    def excluded(self) -> bool:
        """Whether this node must not serve."""
        return self._host.node in self.verdict.excluded

    @property
    def set_aside(self) -> frozenset[NodeId]:
        """The nodes that must not lead any shard, because they are excluded or sick."""
        return self.verdict.excluded.union(self.health.sick)

    @property
    def unreached(self) -> set[NodeId]:
        """The nodes that are running but that this node cannot reach."""
        return {node for node, missed_rounds in self._table.own.unanswered.items() if missed_rounds >= DOUBT_ROUNDS}

    def refusal(self) -> str:
        """Return the reason why this node rejects clients, or "" if it is not excluded.

        The result is also "" if this node hears from no other node, because it then cannot know whether it is still
        excluded.
        """
        if not self.excluded or not self._table.reports:
            return ""
        return f"this node is excluded from the cluster while {self._own_faults()}"

    def isolation(self) -> str:
        """Return a description of the cuts that separate this node from a majority, or "" if there are none.

        The majority considers such a node dead, so no verdict excludes it.
        """
        return f"this node reaches no majority while {self._own_faults()}" if self._table.is_isolated() else ""

    def _own_faults(self) -> str:
        own = {link: cut for link, cut in self.links.faults().items() if self._host.node in link}
        return ", and ".join(describe_faults(own)) or "a link is cut"

    def start(self) -> None:
        """Start probing."""
        job = Job("link probes", Lifetime.PROCESS, self._round, 0, backoff=(0.1, ROUND_SECONDS))
        _ = self._host.jobs.start(job, self._tasks)

    async def stop(self) -> None:
        """Stop probing."""
        await self._tasks.stop()

    def note_end(self, incarnation: int) -> None:
        """Ask the controller, via the probes, to remove an incarnation from the roster. 0 withdraws the request.

        Requires: the incarnation has stopped serving. A direct call might not reach the controller, which would then
        wait for the lease to expire.
        """
        if incarnation != self._table.own.ended:
            self._table.note_end(incarnation)
            self._probe_all()

    # ---- probes ----------------------------------------------------------------------------------

    async def _round(self) -> None:
        self._probe_all()
        await self._wait_for_responses()
        self._end_round()
        self._decide()
        self._hand_over()

    async def _wait_for_responses(self) -> None:
        now = self._services.client.now
        probed_at = now()
        end = probed_at + self._round_seconds()
        await self.health.nap(end - now())
        while (remaining := end - now()) > TIMER_SECONDS:
            if self.health.has_slow_link and now() - probed_at >= EXTRA_PROBE_SECONDS:
                probed_at = now()
                self._send_extra_probes()
            await self.health.nap(remaining)

    def _round_seconds(self) -> float:
        """The length of this round. It is aligned with the other nodes, but always leaves time for responses."""
        return max(self._host.pause(ROUND_SECONDS), SHORTEST_ROUND_SECONDS)

    def _others(self) -> list[NodeId]:
        return [node for node in self._services.nodes() if node != self._host.node]

    def _probe_all(self) -> None:
        for node in self._others():
            _ = self._tasks.spawn(self._probe(node))

    def _send_extra_probes(self) -> None:
        others = self._others()
        for _ in others[:EXTRA_PROBES]:
            self._extra_probes += 1
            _ = self._tasks.spawn(self._probe(others[self._extra_probes % len(others)]))

    async def _probe(self, node: NodeId) -> None:
        clock = self._services.clock
        sent_ns = clock.monotonic_ns()
        self._merge_probe(await self._calls.to(node, PROBE, Probe(self.verdict, self._table.told())))
        self.health.note_trip(node, clock.monotonic_ns() - sent_ns)

    async def _on_probe(self, probe: Probe) -> Probe:
        self._merge_probe(probe)
        return Probe(self.verdict, self._table.told())

    def _merge_probe(self, probe: Probe) -> None:
        self._table.hear(probe.reports)
        if probe.verdict.age > self.verdict.age:
            self._apply_verdict(probe.verdict)

    def _end_round(self) -> None:
        before, network = self._progress, self._services.network
        self._progress = {node: network.progress(node) for node in self._others()}
        answered = {node: progress != before.get(node) for node, progress in self._progress.items()}
        self._table.end_round(answered)
        self._host.detours.ways = self._table.detours()
        self.health.end_round(self._table.conditions(), self.verdict.excluded)
        self._table.note_condition(self.health.condition)

    # ---- verdicts --------------------------------------------------------------------------------

    def _decide(self) -> None:
        """On the controller, decide which nodes are excluded."""
        authority, table = self._services.authority, self._table
        state = authority.state
        if state is None:
            return
        links, before = self.links, self.verdict
        bad = self.health.badly_linked(table.conditions()) if links.faults() else frozenset()
        if self._decision_inputs != (state.term, before, links, bad):
            self._decision_inputs = state.term, before, links, bad
            voters = state.meta.group.members.voters
            excluded = excluded_nodes(links, self._host.node, voters, self._book().observers, before.excluded, bad)
            if excluded != before.excluded and state.term >= before.age[0]:
                self._apply_verdict(Verdict((state.term, before.age[1] + 1), excluded))
        authority.cut_off = table.peers_reporting_silence() - self.verdict.excluded
        members = state.meta.machine.ledger.roster.members
        for report in (table.own, *table.reports.values()):
            if members.get(report.ended) == report.node:
                _ = self._tasks.spawn(authority.leave(Leave(report.ended)))

    def _apply_verdict(self, verdict: Verdict) -> None:
        was_excluded, self.verdict = self.excluded, verdict
        self._services.authority.excluded = verdict.excluded
        self._probe_all()
        if self.excluded != was_excluded:
            log.warning("%s", self.refusal() or "this node is not excluded any more")
            self._hand_over()
            self.changed.send()

    def _hand_over(self) -> None:
        """Transfer this node's leaderships if it is excluded or sick.

        This runs every round, because such a node can still win elections.
        """
        set_aside = self.set_aside
        if self._host.node not in set_aside:
            return
        unfit = self._table.own.unanswered.keys() - self._host.detours.ways.keys() | set_aside
        for replica in self._host.live:
            heirs = [NodeId(node) for node in replica.group.members.voters if node not in unfit]
            if not heirs and self.excluded:  # a sick leader is better than one that cannot serve
                heirs = [NodeId(node) for node in replica.group.members.voters if node in self.health.sick]
            if replica.group.is_leader and heirs:
                replica.group.send_commit_index()
                replica.group.hand_over(_least_behind(replica, heirs))


def _least_behind(replica: Replica, heirs: list[NodeId]) -> NodeId:
    """Pick the most up-to-date voter. Ties rotate by shard, so that no single node gets all leaderships."""
    first, match = replica.id % len(heirs), replica.group.followers()
    return max(heirs[first:] + heirs[:first], key=lambda node: min(match.get(node, 0), replica.group.commit_index))
