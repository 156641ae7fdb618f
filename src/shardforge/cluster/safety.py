"""Whether the cluster can count on a machine, and whether it can spare one, by two status documents.

Under load a follower always lacks some entries. So a replica has caught up when its log has what the leader had applied
in the earlier document. Both answers are a reason in words, and "" if nothing stands in the way.
docs/design/restarts.md has the reasons.
PURE.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from shardforge.cluster.members import ACTIVE, odd
from shardforge.ids import NodeId


class Outlook:
    """The cluster as it is `now`, and as it was a moment `before`. A machine is named by its first process."""

    def __init__(self, before: Mapping[str, Any], now: Mapping[str, Any]) -> None:
        self._is_known = not (before["read_only"] or now["read_only"])
        self._shards: list[Mapping[str, Any]] = now["shards"]
        self._nodes: dict[int, Mapping[str, Any]] = {node["id"]: node for node in now["nodes"]}
        self._applied: dict[int, int] = {shard["id"]: shard["applied"] for shard in before["shards"]}
        self._staying = {n for n, node in self._nodes.items() if node["state"] == ACTIVE and not node["observer"]}
        self._machines = {self._nodes[node]["machine"] for node in self._staying}
        self._wanted = odd(min(now["replication_factor"], len(self._machines)))
        """The voters that a shard can get on today's machines."""

    def why_not_caught_up(self, machine: NodeId) -> str:
        """What the machine lacks before another one may be lost. Machines that are down do not count against it."""
        if doubt := self._doubt(machine):
            return doubt
        if machine not in self._nodes:
            return f"node {machine} is no member of the cluster"
        for number, node in self._nodes.items():
            if node["address"] == self._nodes[machine]["address"] and node["machine"] != machine:
                return f"node {number}, whose place this node takes, has not left the shards yet"
        own = self._processes(machine)
        for shard in self._shards:
            voters = _voters(shard)
            if shard["leader"] is None and 2 * sum(map(self._answers, voters)) <= len(voters):
                continue  # it waits for other machines, and this one must go on serving the other shards
            for voter in sorted(own & voters):
                if fault := self._fault(shard, voter):
                    return fault
            is_chosen = len(self._machines) == self._wanted or not own.isdisjoint(shard["learners"])
            if machine in self._machines and is_chosen and self._lacks_voters(shard) and own.isdisjoint(voters):
                return f"shard {shard['id']} waits for a replica on this node"
        return ""

    def why_needed(self, machine: NodeId, stopping: Collection[NodeId]) -> str:
        """Why the machine should not stop now. The machines in `stopping` may go at any moment."""
        if doubt := self._doubt(machine):
            return doubt
        own = self._processes(machine)
        if all(own.isdisjoint(_voters(shard)) for shard in self._shards):
            return ""
        for shard in self._shards:
            for voter in sorted(_voters(shard) - own):
                if fault := self._fault(shard, voter):
                    return fault
                if self._nodes[voter]["machine"] in stopping:
                    return f"node {voter} is about to stop"
            if self._lacks_voters(shard):
                return f"shard {shard['id']} has fewer than {self._wanted} voters yet"
        return ""

    def _doubt(self, machine: NodeId) -> str:
        """Why the documents may lack some of the machine's shards."""
        if not self._is_known:
            return "no node leads the cluster at present"
        unheard = machine in self._nodes and not self._answers(machine)
        return f"the controller has not heard from node {machine} yet" if unheard else ""

    def _processes(self, machine: NodeId) -> set[int]:
        return {number for number, node in self._nodes.items() if node["machine"] == machine}

    def _answers(self, node: int) -> bool:
        return node in self._nodes and bool(self._nodes[node]["alive"])

    def _lacks_voters(self, shard: Mapping[str, Any]) -> bool:
        return len(self._staying.intersection(shard["voters"])) < self._wanted

    def _fault(self, shard: Mapping[str, Any], voter: int) -> str:
        """Why the shard cannot count on one of its voters."""
        if not self._answers(voter):
            return f"node {voter} does not answer"
        if problem := shard["problems"].get(str(voter)):
            return f"shard {shard['id']}, node {voter}: {problem}"
        if shard["leader"] is None:
            return f"shard {shard['id']} has no leader"
        acknowledged = shard["last"] - shard["lag"].get(str(voter), shard["last"])
        if voter != shard["leader"] and acknowledged < self._applied.get(shard["id"], shard["applied"]):
            return f"shard {shard['id']}, node {voter}: it has not caught up"
        return ""


def _voters(shard: Mapping[str, Any]) -> set[int]:
    return {*shard["voters"], *shard["voters_outgoing"]}
