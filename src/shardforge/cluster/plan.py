"""Plans one round for all shards: which replicas move now, and which leaders hand over.

Repairs come before moves, and of the repairs those of shards that have the fewest voters left. At most `moves_max`
shards get a new copy at a time, whatever for; copies under way go on, the others wait. Changes that copy nothing
(votes, removals) wait for nobody. What is forgotten when the controller goes is no loss: a copy that was begun is
removed, or is the first choice where one is missing.
PURE: the caller tells the time.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from shardforge.cluster.goal import Goal, nodes_of, voters_of
from shardforge.cluster.leaders import Transfer, transfers_of
from shardforge.cluster.placement import Move, ShardState, View, shard_goal
from shardforge.cluster.rebalance import Balance, byte_moves, movable, spread_moves, will_hold
from shardforge.cluster.work import clearing_moves, lone_shard, placed_by_work, work_moves
from shardforge.ids import NodeId, ShardId

REST_SECONDS = 60.0
"""A shard is left alone for this long after it was moved, split or merged.

Work has to be spread sooner, and in several steps. So a step that spreads work is only not undone for this long.
"""
WEIGHT_RESTS = 30
"""A shard that was moved for its work keeps the weight that it had then, for this many times of rest.

Its requests fall when a replica comes to its readers' node, but they would be back if that replica went again.
"""
TRANSFER_SECONDS = 2.0
"""A transfer that the reports do not show after so long has failed."""
QUICK_SECONDS = 5.0
"""A small shard moves within this time."""
MOVE_SECONDS = 900.0
"""A move is given up when its copy has not got further for so long."""


class _Progress(NamedTuple):
    """When a move began, the most bytes that its copy has had, since when, and under which leader."""

    began_at: float
    copied_bytes: int
    copied_at: float
    leader: NodeId | None = None

    def after(self, shard: ShardState, now: float) -> _Progress:
        """A copy that fails again and again makes no progress. One from another leader has to begin again."""
        is_further = shard.copied_bytes > (self.copied_bytes if shard.leader in (self.leader, None) else 0)
        return _Progress(self.began_at, shard.copied_bytes, now, shard.leader) if is_further else self


class History:
    """Moves under way, and which shards changed lately; all times in seconds of one monotonic clock."""

    def __init__(self, rest_seconds: float = REST_SECONDS) -> None:
        self.under_way: dict[ShardId, Move] = {}
        self.asked: list[Move] = []
        """Moves that people asked for: each begins when there is room, and its shard has made those before it."""
        self._rest_seconds = rest_seconds
        self._progress: dict[ShardId, _Progress] = {}
        self._touched_at: dict[ShardId, float] = {}
        self._led_at: dict[ShardId, float] = {}
        self.transfers: dict[Transfer, float] = {}
        """The transfers that the reports do not show yet, and when each began."""
        self._arrived: dict[Move, float] = {}
        self._given: dict[Transfer, float] = {}
        self._moved_loads: dict[ShardId, tuple[float, float]] = {}
        """The load for which each shard was moved, and when."""

    def begin(self, moves: Iterable[Move], now: float) -> None:
        """Moves begin."""
        for move in moves:
            self.under_way[move.shard] = move
            self._progress[move.shard] = _Progress(now, 0, now)

    def spread(self, moves: Iterable[Move], shards: Iterable[ShardState], now: float) -> None:
        """These moves spread the work of some of the shards: only their new replicas rest."""
        loads = {shard.id: shard.load for shard in shards}
        for move in moves:
            self._arrived[move] = now
            self._moved_loads[move.shard] = loads.get(move.shard, 0.0), now

    def weighed(self, shards: Sequence[ShardState]) -> list[ShardState]:
        """The shards, each with at least the load for which it was lately moved."""
        loads = {shard: load for shard, (load, _) in self._moved_loads.items()}
        return [one._replace(load=loads[one.id]) if loads.get(one.id, 0.0) > one.load else one for one in shards]

    def release(self, shard: ShardId) -> None:
        """A shard was split for its load, so it may go anywhere at once."""
        self._touched_at.pop(shard, None)
        self._moved_loads.pop(shard, None)
        self._arrived = {move: at for move, at in self._arrived.items() if move.shard != shard}
        self._given = {transfer: at for transfer, at in self._given.items() if transfer.shard != shard}

    def begin_asked(self, moves_max: int, now: float) -> list[Move]:
        """Begin moves that people asked for, while fewer than `moves_max` are under way."""
        begun: list[Move] = []
        for move in list(self.asked):
            if len(self.under_way) < moves_max and move.shard not in self.under_way:
                self.asked.remove(move)
                self.begin([move], now)
                begun.append(move)
        return begun

    def touch(self, shard: ShardId, now: float) -> None:
        """A shard was moved, split or merged, or came out of a split."""
        self._touched_at[shard] = now

    def hand_over(self, shard: ShardId, now: float) -> None:
        """A shard is given a leader that the plan did not choose."""
        self._led_at[shard] = now

    def settle(self, view: View, shards: Mapping[ShardId, ShardState], now: float) -> None:
        """Note which moves have ended or are given up, and forget what was long ago.

        Of a shard that is on its way to another leader nothing may be known for a moment: its move goes on.
        """
        for move in list(self.under_way.values()):
            shard = shards.get(move.shard)
            if shard is not None:
                self._progress[move.shard] = self._progress[move.shard].after(shard, now)
            late = now - self._progress[move.shard].copied_at > MOVE_SECONDS
            if late or (shard is not None and _over(view, shard, move)):
                del self.under_way[move.shard], self._progress[move.shard]
                if move in self._arrived and not late:
                    self._arrived[move] = now
                else:
                    self.touch(move.shard, now)
        for transfer, began in list(self.transfers.items()):
            shard = shards.get(transfer.shard)
            if shard is not None and shard.leader == transfer.target:
                self._given[transfer] = self.transfers.pop(transfer)
            elif now - began > TRANSFER_SECONDS:
                del self.transfers[transfer]
        kept: list[dict[Any, float]] = [self._touched_at, self._led_at, self._arrived, self._given]
        for known in kept:
            for old in [s for s, at in known.items() if now - at > self._rest_seconds]:
                del known[old]
        since = now - WEIGHT_RESTS * self._rest_seconds
        self._moved_loads = {shard: moved for shard, moved in self._moved_loads.items() if moved[1] > since}

    def recall(self, shards: dict[ShardId, ShardState]) -> None:
        """Note in the shards' states which steps are not to be undone."""
        for number, _, target in self._arrived:
            if shard := shards.get(number):
                shards[number] = shard._replace(arrived=shard.arrived | {target})
        for number, source, _ in self._given:
            if shard := shards.get(number):
                shards[number] = shard._replace(shunned=shard.shunned | {source})

    def keep(self, there: Collection[ShardId]) -> None:
        """Forget the moves of shards that are not there any more."""
        for shard in self.under_way.keys() - set(there):
            del self.under_way[shard], self._progress[shard]
        self.asked = [move for move in self.asked if move.shard in there]

    def moving(self) -> set[ShardId]:
        """Shards that move, or are to."""
        return {*self.under_way, *(move.shard for move in self.asked)}

    def resting(self) -> set[ShardId]:
        """Shards whose replicas are left alone."""
        return {*self._touched_at, *self.moving()}

    def calm(self, now: float) -> bool:
        """Whether leaders can be spread: no transfer is under way, and no quick move that will change the choices."""
        spreading = (move.shard for move in self.under_way.values() if move in self._arrived)
        awaited = any(one.shard not in self.under_way for one in self.transfers)  # a move may wait for a long load
        return not awaited and all(now - self._progress[shard].began_at > QUICK_SECONDS for shard in spreading)

    def resting_leaders(self) -> set[ShardId]:
        """Shards whose leader is left alone."""
        return set(self._led_at)


def _over(view: View, shard: ShardState, move: Move) -> bool:
    """Whether a move has ended, or has lost its sense because of what happened meanwhile."""
    voters = shard.members.voters
    halfway = {*voters} == {move.source, move.target}  # of a shard with one voter, which is to hand over first
    changed = (move.target in voters or move.source not in voters) and not halfway
    refused = move.target in view.roomless and move.target not in nodes_of(shard.members)
    return move.target not in view.up or refused or (changed and not shard.members.voters_outgoing)


class Settings(NamedTuple):
    """The bounds of a plan."""

    balance: Balance
    moves_max: int = 4
    """Shards that get a new copy at a time."""
    transfers_max: int = 8
    """Leaderships handed over in one round for the sake of balance. With 0, no replica moves for work either."""
    rest_seconds: float = REST_SECONDS
    balancing: bool = True
    """Whether anything moves for the sake of balance."""


class Plan(NamedTuple):
    """The plan of one round. A shard with neither is where it belongs, or waits for a later round."""

    goals: dict[ShardId, Goal]
    """The goals of shards that are not where they belong, and may take their next step now."""
    moves: list[Move]
    """The moves that begin now; they are in `goals` and in the history."""
    transfers: list[Transfer]
    """The leader transfers that come before a shard's next step."""


def plan_of(
    view: View,
    shards: Sequence[ShardState],
    history: History,
    settings: Settings,
    now: float,
    *,
    balancing: bool = True,
) -> Plan:
    """The plan of one round; moves that begin are noted in the history. Without `balancing` only repairs are planned.

    Balancing needs all shards of the cluster.
    """
    balancing &= settings.balancing
    by_id = {shard.id: shard for shard in shards}
    history.settle(view, by_id, now)
    history.recall(by_id)
    shards = list(by_id.values())
    moves = history.begin_asked(settings.moves_max, now)
    held = will_hold(shards, {}, view.able)
    goals = _goals(view, shards, history.under_way, held)
    copying = [s for s in shards if s.id in goals and _copies(view, s, goals[s.id])]
    copying.sort(key=lambda shard: _urgency(view, shard, goals[shard.id]))
    for shard in copying[settings.moves_max :]:
        del goals[shard.id]
    room = settings.moves_max - len(copying)
    if balancing and room > 0 and not history.asked:
        found = _moves(view, shards, goals, held, history, settings, room, now)
        history.begin(found, now)
        goals.update((m.shard, shard_goal(view, by_id[m.shard], held, m)) for m in found)
        moves += found
    transfers = transfers_of(
        view,
        shards,
        goals,
        threshold=settings.balance.threshold,
        resting=history.resting_leaders(),
        room=settings.transfers_max if balancing and history.calm(now) else 0,
    )
    pending = {transfer.shard for transfer in history.transfers}
    history.transfers |= {transfer: now for transfer in transfers if transfer.shard not in pending}
    return Plan(goals, moves, transfers)


def _goals(
    view: View,
    shards: Iterable[ShardState],
    under_way: Mapping[ShardId, Move],
    held: dict[NodeId, int],
) -> dict[ShardId, Goal]:
    """Where shards belong that are not there; what is decided counts at once for what is decided next."""
    goals = {}
    for shard in shards:
        move = under_way.get(shard.id)
        if move is None and view.is_fully_placed(shard):
            continue
        goal = shard_goal(view, shard, held, move)
        if not goal.voters:
            continue
        present = nodes_of(shard.members)
        there = present == goal.nodes and voters_of(shard.members) == goal.voters
        if there and not shard.members.voters_outgoing:
            continue
        goals[shard.id] = goal
        for node in present & held.keys():
            held[node] -= shard.size_bytes
        for node in goal.nodes & held.keys():
            held[node] += shard.size_bytes
    return goals


def _copies(view: View, shard: ShardState, goal: Goal) -> bool:
    """Whether the way to the goal begins with a copy, on a node that answers and has room."""
    missing = goal.nodes - nodes_of(shard.members)
    learning = goal.voters - voters_of(shard.members)
    return not view.willing(nodes_of(shard.members)).isdisjoint(missing | learning)


def _urgency(view: View, shard: ShardState, goal: Goal) -> tuple[bool, int, int, ShardId]:
    """Copies under way come first, and then shards by how many voters they have left, the smallest first."""
    begun = not goal.voters.isdisjoint(shard.members.learners)
    living = sum(node in view.ready for node in shard.members.voters)
    return not begun, living, shard.size_bytes, shard.id


def _moves(
    view: View,
    shards: Sequence[ShardState],
    goals: Mapping[ShardId, Goal],
    held: Mapping[NodeId, int],
    history: History,
    settings: Settings,
    room: int,
    now: float,
) -> list[Move]:
    """Moves that begin now, all for one reason: crowded replicas, a reserved process, work, or else bytes."""
    free = movable(view, shards, history.resting())
    if moves := spread_moves(view, free, held, room):
        return moves
    balance = settings.balance
    if not settings.transfers_max:
        return byte_moves(view, free, held, balance, room)
    if (lone := lone_shard(shards)) is not None:
        shard, controller = lone
        sources = sorted(voters_of(shard.members), key=lambda node: (node == shard.leader, node))
        moves = [Move(shard.id, node, controller) for node in sources if view.suits(shard, node, controller)]
        return moves[:1] if shard in free and controller in view.ready else []
    working = placed_by_work(view, history.weighed(shards), balance.small_bytes)
    moves = clearing_moves(view, working, goals, free, held, room)
    if moves := moves or work_moves(view, working, goals, {shard.id for shard in free}, balance, room):
        history.spread(moves, working, now)
        return moves
    taken = {shard.id for shard in working}
    return byte_moves(view, [shard for shard in free if shard.id not in taken], held, balance, room)
