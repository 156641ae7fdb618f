"""Decides whether a machine has caught up, and whether it is safe to stop, as a rolling restart needs to know.

The input is two cluster status documents, taken shortly apart. Under load a follower always lacks some entries, so a
replica counts as caught up when its log contains what the leader had applied in the earlier document. Both checks
return a human-readable reason, or "" if they pass. docs/internals/restarts.md explains the rules.

PURE.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from shardforge.cluster.members import ACTIVE, odd
from shardforge.ids import NodeId


class Outlook:
    """Two status documents, `before` and `now`, taken shortly apart. A machine is identified by its first process."""

    def __init__(self, before: Mapping[str, Any], now: Mapping[str, Any]) -> None:
        self._is_known = not (before["read_only"] or now["read_only"])
        self._shards: list[Mapping[str, Any]] = now["shards"]
        self._nodes: dict[int, Mapping[str, Any]] = {node["id"]: node for node in now["nodes"]}
        self._cuts: list[tuple[int, int]] = [(link["source"], link["target"]) for link in now["cut_links"]]
        self._applied: dict[int, int] = {shard["id"]: shard["applied"] for shard in before["shards"]}
        self._staying = {n for n, node in self._nodes.items() if node["state"] == ACTIVE and not node["observer"]}
        self._machines = {self._nodes[node]["machine"] for node in self._staying}
        self._wanted = odd(min(now["replication_factor"], len(self._machines)))
        """The number of voters that a shard can have on the current machines."""

    def why_not_caught_up(self, machine: NodeId) -> str:
        """Why the cluster cannot rely on the machine yet if another one fails. Machines that are down are ignored."""
        if reason := self._why_incomplete(machine):
            return reason
        if machine not in self._nodes:
            return f"node {machine} is not a member of the cluster"
        for number, node in self._nodes.items():
            if node["address"] == self._nodes[machine]["address"] and node["machine"] != machine:
                return f"node {number}, which this node replaces, has not left the shards yet"
        own = self._processes(machine)
        for shard in self._shards:
            voters = _voters(shard)
            if shard["leader"] is None and 2 * sum(map(self._is_alive, voters)) <= len(voters):
                continue  # the shard waits for other machines, and this one must keep serving the rest
            for voter in sorted(own & voters):
                if fault := self._fault(shard, voter):
                    return fault
            is_chosen = len(self._machines) == self._wanted or not own.isdisjoint(shard["learners"])
            if machine in self._machines and is_chosen and self._lacks_voters(shard) and own.isdisjoint(voters):
                return f"shard {shard['id']} waits for a replica on this node"
        return ""

    def why_needed(self, machine: NodeId, stopping: Collection[NodeId]) -> str:
        """Why the machine should not stop now. The machines in `stopping` may stop at any time."""
        if (reason := self._why_incomplete(machine)) and not self._is_complete_without(machine):
            return reason
        own = self._processes(machine)
        if all(own.isdisjoint(_voters(shard)) for shard in self._shards):
            return ""
        # Ignore problems that this machine has too. If all disks are full, one machine has to stop first.
        shared = {trouble for node in own for trouble in self._node_problems(node)}
        for shard in self._shards:
            others = _voters(shard) - own
            for source, target in self._cuts:
                if source in others and target in others:
                    return f"the link from node {source} to node {target} is cut"
            for voter in sorted(others):
                if fault := self._fault(shard, voter):
                    return fault
                if troubles := self._node_problems(voter) - shared:
                    return f"node {voter} {min(troubles)}"
                if self._nodes[voter]["machine"] in stopping:
                    return f"node {voter} is about to stop"
            if self._lacks_voters(shard):
                return f"shard {shard['id']} still has fewer than {self._wanted} voters"
            if _loses_majority(shard, own):
                return f"shard {shard['id']} has no majority without this node"
        return ""

    def _why_incomplete(self, machine: NodeId) -> str:
        """Why the documents may be missing some of the machine's shards."""
        if not self._is_known:
            return "no node leads the cluster at present"
        unheard = machine in self._nodes and not self._is_alive(machine)
        return f"the controller has not heard from node {machine} yet" if unheard else ""

    def _is_complete_without(self, machine: NodeId) -> bool:
        """Whether the status is complete although a cut link has excluded the machine from serving.

        It is complete if every shard has a reachable leader, because the leaders report the voters.
        """
        excluded = self._is_known and machine in self._nodes and bool(self._nodes[machine]["excluded"])
        return excluded and all(shard["leader"] and self._is_alive(shard["leader"]) for shard in self._shards)

    def _processes(self, machine: NodeId) -> set[int]:
        return {number for number, node in self._nodes.items() if node["machine"] == machine}

    def _is_alive(self, node: int) -> bool:
        return node in self._nodes and bool(self._nodes[node]["alive"])

    def _node_problems(self, node: int) -> set[str]:
        """The problems that a node can have even though it responds and its replicas keep up."""
        found = self._nodes[node]
        signs = {
            "is excluded because of a cut link": found["excluded"],
            "is sick": found["sick"],
            "has a full disk": found["disk"] == "full",
        }
        return {description for description, applies in signs.items() if applies}

    def _lacks_voters(self, shard: Mapping[str, Any]) -> bool:
        return len(self._staying.intersection(shard["voters"])) < self._wanted

    def _fault(self, shard: Mapping[str, Any], voter: int) -> str:
        """Why the shard cannot rely on one of its voters."""
        if not self._is_alive(voter):
            return f"node {voter} does not answer"
        if problem := shard["problems"].get(str(voter)):
            return f"shard {shard['id']}, node {voter}: {problem}"
        if shard["leader"] is None:
            return f"shard {shard['id']} has no leader"
        acknowledged = shard["last"] - shard["lag"].get(str(voter), shard["last"])
        if voter != shard["leader"] and acknowledged < self._applied.get(shard["id"], shard["applied"]):
            return f"shard {shard['id']}, node {voter}: it has not caught up"
        return ""


def _loses_majority(shard: Mapping[str, Any], own: set[int]) -> bool:
    """Whether the other voters are not a majority. A single-voter shard is exempt, as it never survives a restart."""
    halves = [set(half) for half in (shard["voters"], shard["voters_outgoing"]) if half]
    return len(_voters(shard)) > 1 and any(2 * len(half - own) <= len(half) for half in halves)


def _voters(shard: Mapping[str, Any]) -> set[int]:
    return {*shard["voters"], *shard["voters_outgoing"]}
