"""Detects cut links between nodes, and distinguishes them from nodes that have stalled or stopped.

Each node probes every other node in numbered rounds. It piggybacks a report of the results on its probes and responses,
and other nodes relay any report that shows a problem. A round counts against the link from A to B only if B did not
respond to A, although B's reports show that it has completed a new round. A stalled node completes no rounds, so a
stall is never mistaken for a cut.

A cut link that works again is *on probation* for a while (`probation.py`). Both cut links and links on probation are
*distrusted*, and messages take a *detour* through other nodes instead.

PURE: time is measured in rounds, and no clock is read. Source: the heartbeat counters of gossip failure detectors.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from shardforge.cluster.probation import Probation
from shardforge.cluster.sickness import Condition
from shardforge.ids import NodeId

ROUND_SECONDS: Final = 0.5
CUT_ROUNDS: Final = 5
"""A link is considered cut when this many consecutive rounds count against it."""
DOUBT_ROUNDS: Final = 3
"""The lower threshold that applies once any link is cut, so that simultaneous cuts are evaluated together."""
RUNNING_ROUNDS: Final = 10
"""A node counts as running until its newest report is older than this. Each relay adds one round to the age."""


class Link(NamedTuple):
    """A directed link between two nodes. It works if the source's calls get responses."""

    source: NodeId
    target: NodeId


class LinkReport(msgspec.Struct, frozen=True, array_like=True):
    """The state of one node's outgoing links, as of one of its rounds."""

    node: NodeId
    round: int
    age: int = 0
    """The report's age in rounds."""
    unanswered: dict[NodeId, int] = {}
    """The nodes that did not respond in this round, each with the number of rounds that count against its link."""
    distrusted: list[NodeId] = []
    """The nodes whose links are cut or on probation."""
    ended: int = 0
    """The incarnation (process number) that the controller should declare dead, or 0.

    A node sets it when it is excluded from serving because of cut links (`exclusion.py`).
    """
    condition: Condition | None = None

    @property
    def has_link_problems(self) -> bool:
        """Whether other nodes relay this report. A node without link problems reaches all others directly."""
        return bool(self.unanswered or self.distrusted or self.ended)


class Connectivity(NamedTuple):
    """The state of all links, as known to one node."""

    running: frozenset[NodeId]
    cut: frozenset[Link] = frozenset()
    on_probation: frozenset[Link] = frozenset()
    """Links that were cut and have not yet worked for long enough. Their targets may have stopped."""

    def faults(self) -> dict[Link, bool]:
        """The distrusted links between running nodes, and whether each is cut now."""
        links = sorted(self.cut | self.on_probation)
        return {link: link in self.cut for link in links if self.running.issuperset(link)}


@dataclass(slots=True)
class _Record:
    """The history of the link to one node."""

    seen_round: int = 0
    against: int = 0
    probation: Probation = field(default_factory=Probation)

    def note_answer(self) -> None:
        self.against = 0
        self.probation.note_good_round()

    def record_missed_round(self) -> None:
        """Record that the other node completed a round but did not respond."""
        self.against += 1
        if self.against == CUT_ROUNDS:
            self.probation.begin()
        elif self.against >= DOUBT_ROUNDS and self.probation.lasts:
            self.probation.note_bad_round()


class LinkTable:
    """One node's own links, and the newest report of each running node."""

    def __init__(self, node: NodeId, first_round: int) -> None:
        """`first_round` should exceed the node's round numbers from before a restart.

        Otherwise peers ignore its reports until the old ones expire.
        """
        self.own = LinkReport(node, first_round)
        self.reports: dict[NodeId, LinkReport] = {}
        self._records: dict[NodeId, _Record] = {}

    def hear(self, reports: Iterable[LinkReport]) -> None:
        """Store the reports that are newer than the known ones."""
        for report in reports:
            known = self.reports.get(report.node)
            if report.node != self.own.node and (known is None or report.round > known.round):
                self.reports[report.node] = replace(report, age=report.age + 1)

    def told(self) -> list[LinkReport]:
        """The reports to attach to a probe or its response."""
        return [self.own, *(one for one in self.reports.values() if one.has_link_problems and one.age < RUNNING_ROUNDS)]

    def end_round(self, answered: Mapping[NodeId, bool]) -> None:
        """Finish a round, recording which of the other nodes responded."""
        aged = (replace(report, age=report.age + 1) for report in self.reports.values())
        self.reports = {report.node: report for report in aged if report.age <= RUNNING_ROUNDS}
        self._records = records = {node: self._records.get(node) or _Record() for node in answered}
        for node, record in records.items():
            report = self.reports.get(node)
            if answered[node]:
                record.note_answer()
            elif report is None:
                record.against = 0
            elif report.round != record.seen_round:
                record.record_missed_round()
            if report is not None:
                record.seen_round = report.round
        unanswered = {node: record.against for node, record in records.items() if not answered[node]}
        distrusted = [node for node, record in records.items() if record.probation.lasts]
        self.own = replace(self.own, round=self.own.round + 1, unanswered=unanswered, distrusted=distrusted)

    def note_condition(self, condition: Condition) -> None:
        """Set `LinkReport.condition`, at the end of a round."""
        self.own = replace(self.own, condition=condition)

    def conditions(self) -> dict[NodeId, Condition]:
        """The conditions of the other running nodes."""
        return {node: report.condition for node, report in self.reports.items() if report.condition is not None}

    def note_end(self, incarnation: int) -> None:
        """Set `LinkReport.ended`, and advance the round so that other nodes accept the report as new."""
        self.own = replace(self.own, round=self.own.round + 1, ended=incarnation)

    def connectivity(self) -> Connectivity:
        """Combine all reports into one view of the links."""
        reports = [self.own, *self.reports.values()]
        running = frozenset(report.node for report in reports)
        distrusted = {Link(report.node, node) for report in reports for node in report.distrusted}
        if not distrusted:
            return Connectivity(running)
        suspect = _suspect_links(reports, running)
        cut = frozenset(suspect if suspect & distrusted else ())
        return Connectivity(running, cut, frozenset(distrusted - cut))

    def detours(self) -> dict[NodeId, list[NodeId]]:
        """The shortest indirect route to each node whose direct link is distrusted, if one exists."""
        if not self.own.distrusted:
            return {}
        ways = self._routes()
        return {node: ways[node] for node in self.own.distrusted if node in ways}

    def is_isolated(self) -> bool:
        """Whether cuts separate this node from at least half of the running nodes, even with detours."""
        has_cut = any(node in self.reports for node in self.own.distrusted)
        return has_cut and 2 * len(self._routes()) <= len(self.reports) + 1

    def _routes(self) -> dict[NodeId, list[NodeId]]:
        """The shortest route to each reachable node, by breadth-first search."""
        reports = {self.own.node: self.own, **self.reports}
        routes: dict[NodeId, list[NodeId]] = {self.own.node: []}
        reached = [self.own.node]
        for node in reached:
            report = reports[node]
            for other in sorted(reports.keys() - routes.keys() - {*report.distrusted, *report.unanswered}):
                routes[other] = [*routes[node], other]
                reached.append(other)
        return routes

    def peers_reporting_silence(self) -> set[NodeId]:
        """The nodes that have recently reported that this node does not respond to them."""
        here = self.own.node
        return {node for node, one in self.reports.items() if here in one.unanswered and one.age <= CUT_ROUNDS}


def _suspect_links(reports: Sequence[LinkReport], running: Collection[NodeId]) -> set[Link]:
    return {
        Link(report.node, node)
        for report in reports
        for node, missed_rounds in report.unanswered.items()
        if missed_rounds >= DOUBT_ROUNDS and node in running
    }


def describe_faults(faults: Mapping[Link, bool]) -> list[str]:
    """Describe each link of `Connectivity.faults` in a clause, combining both directions if they match."""
    clauses = []
    for (source, target), cut in faults.items():
        both = faults.get(Link(target, source)) == cut
        if not both or source < target:
            name = f"between nodes {source} and {target}" if both else f"from node {source} to node {target}"
            clauses.append(f"the link {name} {'is cut' if cut else 'was cut a moment ago'}")
    return clauses
