"""Puts a node's idle Raft groups to sleep, and replaces their heartbeats with one *beat* per pair of nodes.

    leader's node    BEAT(sent_at, run, [(shard, term, last index), ...])  ->
                     <-  ECHO(sent_at, run, [refused shard, ...])             follower's node

A sleeping replica gets no Raft ticks. A leader falls asleep after `IDLE_US` without new entries, and its followers do
so when a beat lists their group. A follower that cannot sleep refuses, which wakes the leader. If beats stop, the
followers wake a few at a time and hold elections.

Every beat lists all sleeping groups, so beats and their responses (*echoes*) may be lost, duplicated or reordered. The
conditions for sleeping and waking are in `raft.sleep`.

A follower that answers a heartbeat *promises* not to vote for some time, and a quorum of promises is the leader's
lease. Invariant: for each group that a beat lists and its echo does not refuse, the follower has made the same promise
as it would have for a heartbeat.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

import msgspec

from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.ports import Clock
from shardforge.raft import sleep as rules
from shardforge.raft.messages import Message, MessageKind
from shardforge.raft.peer_conditions import PeerConditions
from shardforge.shard.log.consensus import Timing
from shardforge.shard.transport.peers import Peers
from shardforge.shard.transport.wire import decode, encode

if TYPE_CHECKING:
    from shardforge.shard.replica.member import GroupMember

IDLE_US: Final = 2_000_000
"""A leader falls asleep this long after its last entry, or after it was last woken."""
WAKES_PER_TICK: Final = 6
"""How many followers of a lost node wake per tick. More simultaneous elections would delay each other."""
LOST_AFTER_TIMEOUTS: Final = 4 / 3
"""A node counts as lost after this many election timeouts: the mean time until one of two awake followers campaigns."""

_BEAT_GROUPS: Final = msgspec.msgpack.Decoder(list[tuple[ShardId, int, int]])
_REFUSED: Final = msgspec.msgpack.Decoder(list[ShardId])
_NONE: Final = encode([])


class _Link:
    """The sleeping groups that one node leads and another follows, as seen by either node."""

    def __init__(self) -> None:
        self.members: dict[ShardId, GroupMember] = {}
        self.named = b""
        """The encoded list of exactly these groups, as sent in a beat. Cleared on every change."""
        self.beat_us = 0
        """On the followers' side, when their promise started. On the leader's, when the last answered beat was sent."""
        self.longer_us = self.promised_us = 0
        """The promise in the last echo, as in `Message`. Only the leader's side stores this."""
        self.silent_ticks = 0
        self.lost = False
        """Whether the followers suspect the leader's node."""
        self.waited_ticks = 0
        """How many ticks the followers have waited for the meta shard's election since suspecting the node."""


class Sleep:
    """Puts a node's replicas to sleep, maintains their leases and promises while they sleep, and wakes them."""

    def __init__(
        self,
        node: NodeId,
        peers: Peers,
        clock: Clock,
        timing: Timing,
        surroundings: PeerConditions,
        find: Callable[[ShardId], GroupMember | None],
    ) -> None:
        self.led_since_us: dict[ShardId, int] = {}
        """When each sleeping leader fell asleep."""
        self.lone: set[ShardId] = set()
        """The sleeping leaders that are their groups' only voters. Their reads need no lease."""
        self.changes = 0
        """Incremented whenever a replica falls asleep or wakes."""
        self._node = node
        self._peers = peers
        self._clock = clock
        self._timing = timing
        self._surroundings = surroundings
        self._find = find
        self._run = clock.wall_us()
        """Identifies this process, so that echoes meant for its predecessor, with another clock, are ignored."""
        self._skipped_beats = False
        self._followers: dict[int, _Link] = {}
        self._leaders: dict[int, _Link] = {}

    def _now_us(self) -> int:
        return self._clock.monotonic_ns() // 1000

    def take(self, message: Message) -> None:
        """Handle a beat or an echo. Raises NetworkError if it cannot be decoded."""
        if message.kind is MessageKind.BEAT:
            self._on_beat(message)
        elif message.index == self._run:
            self._on_echo(message)

    def wake(self, member: GroupMember) -> None:
        """Wake a sleeping replica, so that it is ticked again."""
        raft, shard = member.raft, member.id
        if shard in self.led_since_us:
            self.extend_lease(member)
            rules.wake_leader(raft)
            del self.led_since_us[shard]
            self.lone.discard(shard)
            _unlink(self._followers, shard)
        else:
            link = self._leaders[raft.lead]
            rules.wake_follower(raft, link.beat_us, link.silent_ticks)
            if link.lost:
                rules.schedule_ranked_campaign(raft, shard)
            _unlink(self._leaders, shard)
        member.asleep = False
        self.changes += 1

    # ---- as the leader's node --------------------------------------------------------------------

    def beat(self, awake: Iterable[GroupMember], *, still: bool) -> None:
        """Send a round of beats, and put the idle leaders among the `awake` replicas to sleep.

        A `still` (fully idle) node needs no leases, so it skips every second round. Its followers' timeouts allow for
        that.
        """
        now_us = self._now_us()
        self._skipped_beats = still and not self._skipped_beats
        if not self._skipped_beats:
            self._send_beats(now_us)
        silent_before_us = now_us - self._timing.election_us
        for member in awake:
            idle = member.id != META_SHARD and member.is_leader and member.idle_us(now_us) >= IDLE_US
            if idle and rules.leader_may_sleep(member.raft, silent_before_us):
                member.asleep, self.led_since_us[member.id] = True, now_us
                self.changes += 1
                if member.alone:
                    self.lone.add(member.id)
                for node in sorted(member.raft.tracker.progress.keys() - {self._node}):
                    link = self._followers.setdefault(node, _Link())
                    link.members[member.id], link.named = member, b""

    def catch_up(self) -> None:
        """Send the skipped round of beats, if any, because a request needs a lease."""
        if self._skipped_beats:
            self._skipped_beats = False
            self._send_beats(self._now_us())

    def _send_beats(self, now_us: int) -> None:
        for node, link in self._followers.items():
            link.named = link.named or encode([_beat_item(node, member) for member in link.members.values()])
            beat = Message(MessageKind.BEAT, node, self._node, index=self._run, context=link.named, sent_at=now_us)
            self._peers.add(META_SHARD, [beat])

    def _on_echo(self, echo: Message) -> None:
        link = self._followers.get(echo.sender)
        if link is None:
            return
        for shard in decode(echo.context, _REFUSED):  # first, so that the echo does not extend their leases
            if shard in link.members:
                link.members[shard].rouse()
        link.silent_ticks = 0
        if echo.sent_at > link.beat_us:
            link.beat_us, link.longer_us, link.promised_us = echo.sent_at, echo.longer_us, echo.promised_us

    def extend_lease(self, member: GroupMember) -> None:
        """Extend a sleeping leader's lease from the echoes. Only beats sent since it fell asleep have listed it."""
        since_us = self.led_since_us[member.id]
        for node, known in member.raft.tracker.progress.items():
            if node != self._node and (link := self._followers[node]).beat_us > since_us:
                member.raft.take_promise(known, link.beat_us, link.longer_us, link.promised_us)

    def tick_leaders(self) -> None:
        """Wake the leaders that have lost their quorum to silent nodes, so that they step down."""
        timeout = self._surroundings.election_ticks(self._timing.election_ticks)
        for link in list(self._followers.values()):
            link.silent_ticks += 1
            if link.silent_ticks % timeout == 0:
                silent = {node for node, one in self._followers.items() if one.silent_ticks >= timeout}
                for member in list(link.members.values()):
                    if not rules.has_quorum_without(member.raft, silent):
                        member.rouse()

    # ---- as the follower's node ------------------------------------------------------------------

    def _on_beat(self, beat: Message) -> None:
        link, refused = self._leaders.get(beat.sender) or _Link(), _NONE
        link.lost, link.waited_ticks = False, 0
        if beat.context != link.named:
            refused = encode(self._sleep_listed_followers(beat, link))
            link.named = beat.context if refused == _NONE else b""
        now_us = self._now_us()
        longer_us = self._surroundings.lengthen(beat.sender, now_us + self._timing.promise_us)
        link.beat_us, link.silent_ticks = max(link.beat_us, now_us + longer_us), 0
        echo = Message(
            MessageKind.ECHO,
            beat.sender,
            self._node,
            index=beat.index,
            context=refused,
            sent_at=beat.sent_at,
            longer_us=self._surroundings.longer_us.get(beat.sender, 0),
            promised_us=self._timing.promise_us + longer_us,
        )
        self._peers.add(META_SHARD, [echo])

    def _sleep_listed_followers(self, beat: Message, link: _Link) -> list[ShardId]:
        """Put the followers that a beat lists to sleep, and wake the sender's other followers on this node.

        Return the listed shards that refuse to sleep.
        """
        sleeping: dict[ShardId, GroupMember] = {}
        refused = []
        for shard, term, index in decode(beat.context, _BEAT_GROUPS):
            member = self._find(shard)
            if member and member.failure is None and rules.follower_may_sleep(member.raft, beat.sender, term, index):
                self.changes += not member.asleep
                sleeping[shard], member.asleep = member, True
            else:
                refused.append(shard)
        for member in [one for shard, one in link.members.items() if shard not in sleeping]:
            member.rouse()
        if sleeping:
            link.members, self._leaders[beat.sender] = sleeping, link
        return refused

    def lose(self, node: NodeId) -> None:
        """Suspect a node whose connection just broke. Its process may have exited."""
        if node in self._leaders:
            self._leaders[node].lost = True

    @property
    def hurries(self) -> bool:
        """Whether followers of a lost node are waiting to be woken."""
        return any(link.lost for link in self._leaders.values())

    def tick_followers(self) -> None:
        """Wake a few followers of each lost node once their promise has expired, preferred candidates first."""
        for link in list(self._leaders.values()):
            link.silent_ticks += 1
            link.lost |= link.silent_ticks >= LOST_AFTER_TIMEOUTS * self._timing.election_ticks
            if link.lost and self._now_us() >= link.beat_us + self._timing.promise_us:
                if self._waits_for_meta(link):
                    link.waited_ticks += 1
                    continue
                line = sorted(link.members.values(), key=lambda one: rules.campaign_rank(one.raft, one.id))
                for member in line[:WAKES_PER_TICK]:
                    member.rouse()

    def _waits_for_meta(self, link: _Link) -> bool:
        """Whether these followers should wait for the meta shard's election before they wake.

        Their new leaders could not serve anyway without a timestamp from the meta shard's leader.
        """
        meta = self._find(META_SHARD)
        if meta is None or len(link.members) <= WAKES_PER_TICK or link.waited_ticks >= self._timing.election_ticks:
            return False
        return meta.lead is None or (meta.hurries and not meta.is_leader) or not meta.has_applied_own_term


def _beat_item(node: int, leader: GroupMember) -> tuple[ShardId, int, int]:
    """Return a shard's item in a beat. A lagging member gets index 0 and refuses it, which wakes the leader."""
    return leader.id, leader.term, leader.last_index if rules.is_caught_up(leader.raft, node) else 0


def _unlink(links: dict[int, _Link], shard: ShardId) -> None:
    for node, link in list(links.items()):
        if link.members.pop(shard, None) is not None:
            link.named = b""
            if not link.members:
                del links[node]
