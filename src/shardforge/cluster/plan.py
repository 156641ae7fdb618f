"""Plans one controller round for all shards: which replicas move, and which leaderships are transferred.

The controller calls `plan_of` once per round. It computes a *goal* for each misplaced shard, the set of nodes on which
its replicas should be (`placement.py`). It then chooses balancing moves, and finally leadership transfers.

Repairs take priority over balancing moves, starting with the shards that have the fewest voters left. At most
`moves_max` shards copy a replica at a time, for any reason. Copies in progress continue, and the others wait. Changes
that copy no data (promotions, removals) never wait.

The planner's state is lost when the controller changes, which is harmless: a replica that was partly copied is either
removed, or is the first choice where one is missing.

PURE: the caller passes in the time.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from shardforge.cluster.goal import Goal, nodes_of, voters_of
from shardforge.cluster.leaders import Transfer, transfers_of
from shardforge.cluster.placement import Move, ShardState, View, shard_goal
from shardforge.cluster.rebalance import Balance, byte_moves, movable, projected_bytes, spread_moves
from shardforge.cluster.work import clearing_moves, lone_shard, placed_by_work, work_moves
from shardforge.ids import NodeId, ShardId

REST_SECONDS = 60.0
"""The cooldown ("rest") during which a shard is left alone after a move, split or merge.

A step that balances load is an exception, because load has to be balanced quickly and in several steps. Its cooldown
only prevents undoing that step.
"""
LOAD_MEMORY_COOLDOWNS = 30
"""For this many cooldown periods, a shard that was moved for load counts as at least as loaded as it was then.

Its request rate falls when a replica arrives on its readers' node, but would rise again if that replica left.
"""
TRANSFER_SECONDS = 2.0
"""A transfer has failed if the reports do not show it within this timeout."""
QUICK_SECONDS = 5.0
"""The expected duration of a small shard's move. Leader balancing waits this long after a move for load starts."""
MOVE_SECONDS = 900.0
"""A move is abandoned when its copy has made no progress for this long."""


class _Progress(NamedTuple):
    """A move's start time and the high-water mark of its copy: the bytes, when they were reached, and the leader."""

    began_at: float
    copied_bytes: int
    copied_at: float
    leader: NodeId | None = None

    def after(self, shard: ShardState, now: float) -> _Progress:
        """Update the high-water mark.

        A copy that keeps restarting makes no progress, but a new leader resets the mark.
        """
        is_further = shard.copied_bytes > (self.copied_bytes if shard.leader in (self.leader, None) else 0)
        return _Progress(self.began_at, shard.copied_bytes, now, shard.leader) if is_further else self


class MoveTracker:
    """Tracks moves in progress and recently changed shards. All times are in seconds of one monotonic clock."""

    def __init__(self, rest_seconds: float = REST_SECONDS) -> None:
        self.under_way: dict[ShardId, Move] = {}
        self.asked: list[Move] = []
        """Moves that operators requested.

        Each starts when a slot is free and its shard's earlier moves have finished.
        """
        self._cooldown_seconds = rest_seconds
        self._progress: dict[ShardId, _Progress] = {}
        self._touched_at: dict[ShardId, float] = {}
        self._leader_changed_at: dict[ShardId, float] = {}
        self.transfers: dict[Transfer, float] = {}
        """The transfers that the reports do not show yet, and when each began."""
        self._arrived: dict[Move, float] = {}
        self._given: dict[Transfer, float] = {}
        self._moved_loads: dict[ShardId, tuple[float, float]] = {}
        """The load for which each shard was moved, and when."""

    def begin(self, moves: Iterable[Move], now: float) -> None:
        """Record that these moves have started."""
        for move in moves:
            self.under_way[move.shard] = move
            self._progress[move.shard] = _Progress(now, 0, now)

    def spread(self, moves: Iterable[Move], shards: Iterable[ShardState], now: float) -> None:
        """Mark these moves as load balancing, so that the cooldown applies only to their new replicas."""
        loads = {shard.id: shard.load for shard in shards}
        for move in moves:
            self._arrived[move] = now
            self._moved_loads[move.shard] = loads.get(move.shard, 0.0), now

    def weighed(self, shards: Sequence[ShardState]) -> list[ShardState]:
        """Return the shards, each with its load raised to at least the load for which it was recently moved."""
        loads = {shard: load for shard, (load, _) in self._moved_loads.items()}
        return [one._replace(load=loads[one.id]) if loads.get(one.id, 0.0) > one.load else one for one in shards]

    def release(self, shard: ShardId) -> None:
        """Clear the cooldown of a shard that was split for load, so that it can move anywhere immediately."""
        self._touched_at.pop(shard, None)
        self._moved_loads.pop(shard, None)
        self._arrived = {move: at for move, at in self._arrived.items() if move.shard != shard}
        self._given = {transfer: at for transfer, at in self._given.items() if transfer.shard != shard}

    def begin_requested(self, moves_max: int, now: float) -> list[Move]:
        """Start operator-requested moves while fewer than `moves_max` moves are in progress."""
        begun: list[Move] = []
        for move in list(self.asked):
            if len(self.under_way) < moves_max and move.shard not in self.under_way:
                self.asked.remove(move)
                self.begin([move], now)
                begun.append(move)
        return begun

    def touch(self, shard: ShardId, now: float) -> None:
        """Start the cooldown of a shard that was moved, split or merged, or was created by a split."""
        self._touched_at[shard] = now

    def hand_over(self, shard: ShardId, now: float) -> None:
        """Start the leader cooldown of a shard whose new leader was not chosen by the planner."""
        self._leader_changed_at[shard] = now

    def settle(self, view: View, shards: Mapping[ShardId, ShardState], now: float) -> None:
        """Retire finished and abandoned moves and transfers, and expire old cooldowns.

        A shard that is changing its leader may be briefly missing from `shards`. Its move continues.
        """
        for move in list(self.under_way.values()):
            shard = shards.get(move.shard)
            if shard is not None:
                self._progress[move.shard] = self._progress[move.shard].after(shard, now)
            is_stalled = now - self._progress[move.shard].copied_at > MOVE_SECONDS
            if is_stalled or (shard is not None and _over(view, shard, move)):
                del self.under_way[move.shard], self._progress[move.shard]
                if move in self._arrived and not is_stalled:
                    self._arrived[move] = now
                else:
                    self.touch(move.shard, now)
        for transfer, began in list(self.transfers.items()):
            shard = shards.get(transfer.shard)
            if shard is not None and shard.leader == transfer.target:
                self._given[transfer] = self.transfers.pop(transfer)
            elif now - began > TRANSFER_SECONDS:
                del self.transfers[transfer]
        cooldowns: list[dict[Any, float]] = [self._touched_at, self._leader_changed_at, self._arrived, self._given]
        for times in cooldowns:
            for old in [s for s, at in times.items() if now - at > self._cooldown_seconds]:
                del times[old]
        since = now - LOAD_MEMORY_COOLDOWNS * self._cooldown_seconds
        self._moved_loads = {shard: moved for shard, moved in self._moved_loads.items() if moved[1] > since}

    def recall(self, shards: dict[ShardId, ShardState]) -> None:
        """Mark the recent moves and transfers in the shards' states, so that they are not undone."""
        for number, _, target in self._arrived:
            if shard := shards.get(number):
                shards[number] = shard._replace(arrived=shard.arrived | {target})
        for number, source, _ in self._given:
            if shard := shards.get(number):
                shards[number] = shard._replace(shunned=shard.shunned | {source})

    def keep(self, there: Collection[ShardId]) -> None:
        """Forget the moves of shards that no longer exist."""
        for shard in self.under_way.keys() - set(there):
            del self.under_way[shard], self._progress[shard]
        self.asked = [move for move in self.asked if move.shard in there]

    def moving(self) -> set[ShardId]:
        """The shards with a move in progress or requested."""
        return {*self.under_way, *(move.shard for move in self.asked)}

    def resting(self) -> set[ShardId]:
        """The shards whose replicas must not be rebalanced now."""
        return {*self._touched_at, *self.moving()}

    def calm(self, now: float) -> bool:
        """Whether leaders can be balanced: no transfer is pending, and no recent move for load is about to finish."""
        spreading = (move.shard for move in self.under_way.values() if move in self._arrived)
        awaited = any(one.shard not in self.under_way for one in self.transfers)  # a move may wait for a long bulk load
        return not awaited and all(now - self._progress[shard].began_at > QUICK_SECONDS for shard in spreading)

    def leaders_in_cooldown(self) -> set[ShardId]:
        """The shards whose leaders are in their cooldown."""
        return set(self._leader_changed_at)


def _over(view: View, shard: ShardState, move: Move) -> bool:
    """Whether a move has finished or has become pointless."""
    voters = shard.members.voters
    halfway = {*voters} == {move.source, move.target}  # a single-voter shard must first transfer its leadership
    changed = (move.target in voters or move.source not in voters) and not halfway
    refused = move.target in view.roomless and move.target not in nodes_of(shard.members)
    return move.target not in view.up or refused or (changed and not shard.members.voters_outgoing)


class Settings(NamedTuple):
    """The limits and thresholds of the planner."""

    balance: Balance
    moves_max: int = 4
    """The maximum number of shards that copy a replica concurrently."""
    transfers_max: int = 8
    """The maximum number of balancing transfers per round. 0 also disables replica moves for load."""
    rest_seconds: float = REST_SECONDS
    balancing: bool = True
    """Whether automatic balancing is enabled."""


class Plan(NamedTuple):
    """The plan of one round. A shard that does not appear is correctly placed, or waits for a later round."""

    goals: dict[ShardId, Goal]
    """The goals of the misplaced shards that can take their next step now."""
    moves: list[Move]
    """The moves that start now. They are also in `goals` and in the `MoveTracker`."""
    transfers: list[Transfer]
    """The leader transfers that come before a shard's next step."""


def plan_of(
    view: View,
    shards: Sequence[ShardState],
    tracker: MoveTracker,
    settings: Settings,
    now: float,
    *,
    balancing: bool = True,
) -> Plan:
    """Plan one round, and record the new moves in `tracker`. Without `balancing`, plan only repairs.

    Balancing requires `shards` to contain all shards of the cluster.
    """
    balancing &= settings.balancing
    by_id = {shard.id: shard for shard in shards}
    tracker.settle(view, by_id, now)
    tracker.recall(by_id)
    shards = list(by_id.values())
    moves = tracker.begin_requested(settings.moves_max, now)
    node_bytes = projected_bytes(shards, {}, view.able)
    goals = _goals(view, shards, tracker.under_way, node_bytes)
    copying = [s for s in shards if s.id in goals and _needs_copy(view, s, goals[s.id])]
    copying.sort(key=lambda shard: _urgency(view, shard, goals[shard.id]))
    for shard in copying[settings.moves_max :]:
        del goals[shard.id]
    budget = settings.moves_max - len(copying)
    if balancing and budget > 0 and not tracker.asked:
        found = _moves(view, shards, goals, node_bytes, tracker, settings, budget, now)
        tracker.begin(found, now)
        goals.update((m.shard, shard_goal(view, by_id[m.shard], node_bytes, m)) for m in found)
        moves += found
    transfers = transfers_of(
        view,
        shards,
        goals,
        threshold=settings.balance.threshold,
        resting=tracker.leaders_in_cooldown(),
        room=settings.transfers_max if balancing and tracker.calm(now) else 0,
    )
    pending = {transfer.shard for transfer in tracker.transfers}
    tracker.transfers |= {transfer: now for transfer in transfers if transfer.shard not in pending}
    return Plan(goals, moves, transfers)


def _goals(
    view: View,
    shards: Iterable[ShardState],
    in_progress: Mapping[ShardId, Move],
    node_bytes: dict[NodeId, int],
) -> dict[ShardId, Goal]:
    """Compute the goals of the misplaced shards. Each goal updates `node_bytes`, and so influences the next."""
    goals = {}
    for shard in shards:
        move = in_progress.get(shard.id)
        if move is None and view.is_fully_placed(shard):
            continue
        goal = shard_goal(view, shard, node_bytes, move)
        if not goal.voters:
            continue
        present = nodes_of(shard.members)
        at_goal = present == goal.nodes and voters_of(shard.members) == goal.voters
        if at_goal and not shard.members.voters_outgoing:
            continue
        goals[shard.id] = goal
        for node in present & node_bytes.keys():
            node_bytes[node] -= shard.size_bytes
        for node in goal.nodes & node_bytes.keys():
            node_bytes[node] += shard.size_bytes
    return goals


def _needs_copy(view: View, shard: ShardState, goal: Goal) -> bool:
    """Whether reaching the goal requires copying data to a node that responds and has room."""
    missing = goal.nodes - nodes_of(shard.members)
    learning = goal.voters - voters_of(shard.members)
    return not view.willing(nodes_of(shard.members)).isdisjoint(missing | learning)


def _urgency(view: View, shard: ShardState, goal: Goal) -> tuple[bool, int, int, ShardId]:
    """The sort key for copies: those in progress first, then by fewest live voters, then by smallest size."""
    begun = not goal.voters.isdisjoint(shard.members.learners)
    live_voters = sum(node in view.ready for node in shard.members.voters)
    return not begun, live_voters, shard.size_bytes, shard.id


def _moves(
    view: View,
    shards: Sequence[ShardState],
    goals: Mapping[ShardId, Goal],
    node_bytes: Mapping[NodeId, int],
    tracker: MoveTracker,
    settings: Settings,
    budget: int,
    now: float,
) -> list[Move]:
    """Choose the moves to start, all for the first reason that applies: crowding, a reserved process, load, or size."""
    candidates = movable(view, shards, tracker.resting())
    if moves := spread_moves(view, candidates, node_bytes, budget):
        return moves
    balance = settings.balance
    if not settings.transfers_max:
        return byte_moves(view, candidates, node_bytes, balance, budget)
    if (lone := lone_shard(shards)) is not None:
        shard, controller = lone
        sources = sorted(voters_of(shard.members), key=lambda node: (node == shard.leader, node))
        moves = [Move(shard.id, node, controller) for node in sources if view.suits(shard, node, controller)]
        return moves[:1] if shard in candidates and controller in view.ready else []
    work_placed = placed_by_work(view, tracker.weighed(shards), balance.small_bytes)
    moves = clearing_moves(view, work_placed, goals, candidates, node_bytes, budget)
    if moves := moves or work_moves(view, work_placed, goals, {shard.id for shard in candidates}, balance, budget):
        tracker.spread(moves, work_placed, now)
        return moves
    taken = {shard.id for shard in work_placed}
    return byte_moves(view, [shard for shard in candidates if shard.id not in taken], node_bytes, balance, budget)
