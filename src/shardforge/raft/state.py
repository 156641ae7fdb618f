"""Defines the state of a Raft member and the transitions that all roles share.

The protocol rules are stateless functions over this state, grouped by subject in `election`, `replication`, `follower`,
`leader` and `membership`.

A "promise" is a follower's commitment not to vote or campaign for some time after it hears from the leader. The
promises of a quorum give the leader its lease. A "hurried" campaign starts before the election timeout, because the
connection to the leader's node has broken.

Invariants: `term` never decreases, and at most one vote is cast per term. Messages in `after_append` depend on state
that is not durable yet, and are sent only once it is. Those in `messages` can be sent immediately.
"""

from __future__ import annotations

import enum
from random import Random
from typing import Final

from shardforge.raft import confchange
from shardforge.raft.config import Config
from shardforge.raft.log import RaftLog
from shardforge.raft.messages import NO_NODE, HardState, Message, MessageKind
from shardforge.raft.peer_conditions import TRUSTED_PROMISE_US_MAX
from shardforge.raft.progress import Progress
from shardforge.raft.readindex import ReadIndexQueue, ReadState
from shardforge.raft.tracker import Tracker

_APPEND_RESPONSE = MessageKind.APPEND_RESPONSE


class Role(enum.IntEnum):
    """A voter's current role."""

    FOLLOWER = 0
    CANDIDATE = 1
    LEADER = 2
    PRE_CANDIDATE = 3


HURRIES: Final = 10
TERMS_WITHOUT_BACKOFF: Final = 2
"""Each leaderless term beyond this count doubles the election timeout. A single split vote is normal."""
DOUBLINGS_MAX: Final = 3
HURRY_TICKS: Final = 4
"""The range, in ticks, of the random delay before a hurried campaign. The jitter reduces split votes."""
UNSENT_MAX: Final = 1024
"""The maximum number of responses that wait for the disk, which may hang for days.

Further ones are dropped, which is as safe as message loss.
"""


class Raft:
    """One voter's state."""

    __slots__ = (
        "after_append",
        "conf_index",
        "config",
        "election_elapsed",
        "heartbeat_elapsed",
        "hurries",
        "id",
        "lead",
        "leaderless_terms",
        "leaderless_ticks",
        "lease_given_up",
        "log",
        "longer_us",
        "messages",
        "now_us",
        "pending_conf_index",
        "pending_reads",
        "promised_until_us",
        "promised_us",
        "random",
        "randomized_election_ticks",
        "read_states",
        "reads",
        "role",
        "stands_in",
        "stored_term",
        "surroundings",
        "term",
        "tracker",
        "transferee",
        "uncommitted_bytes",
        "vote",
    )

    def __init__(self, config: Config) -> None:
        self.config = config
        self.id = config.node_id
        self.random: Random = config.random
        self.now_us = config.now_us
        self.surroundings = config.surroundings
        hard_state, conf_state = config.storage.initial_state()
        self.log = RaftLog(config.storage, config.applying_bytes_max)
        self.tracker = Tracker(config.inflight_messages_max, config.inflight_bytes_max)
        self.tracker.switch_to(confchange.restore(conf_state), self.log.last_index)
        self.term = hard_state.term
        self.vote = hard_state.vote
        self.log.commit_to(max(hard_state.commit, config.applied))
        if config.applied:
            self.log.applied_to(config.applied, 0)
        self.conf_index = self.log.applied
        """The log index of the current membership, which includes all changes at or below it."""
        self.stored_term = self.term
        """The newest term that is on disk."""
        self.role = Role.FOLLOWER
        self.lead = NO_NODE
        self.transferee = NO_NODE
        self.messages: list[Message] = []
        self.after_append: list[Message] = []
        self.read_states: list[ReadState] = []
        self.reads = ReadIndexQueue()
        self.pending_reads: list[Message] = []
        """Reads that wait for the leader to commit an entry of its own term."""
        self.election_elapsed = 0
        self.leaderless_ticks = 0
        """The number of ticks since this node last heard from a leader or was the leader."""
        self.leaderless_terms = 0
        """The number of terms that this node has entered since it last heard from a leader or was the leader."""
        self.hurries = 0
        """The number of hurried campaigns left to try since the connection to the leader's node broke."""
        self.stands_in = 0
        """The ticks until the next hurried campaign. The countdown starts when the promise expires."""
        self.heartbeat_elapsed = 0
        self.randomized_election_ticks = 0
        self.pending_conf_index = 0
        """An upper bound on the index of the last membership change. No new change is accepted until it is applied."""
        self.uncommitted_bytes = 0
        self.lease_given_up = False
        """Whether a transfer began in this term, so that its target can be elected before the promises expire."""
        self.promised_until_us = 0
        self.longer_us = 0
        """The time that was added to the last promise because the leader is distant."""
        self.promised_us = 0
        """The total duration of the last promise."""
        if not self.is_alone:
            self.promised_until_us = config.promised_until_us
            self.promise(NO_NODE)
        self.become_follower(self.term, NO_NODE)

    @property
    def is_alone(self) -> bool:
        """Whether this node is the only voter."""
        return self.tracker.single == self.id

    @property
    def hard_state(self) -> HardState:
        """The state that must be durable before any message that depends on it is sent."""
        return HardState(self.term, self.vote, self.log.committed)

    @property
    def promotable(self) -> bool:
        """Whether this node may become leader: a voter, with no snapshot still to be stored."""
        progress = self.tracker.progress.get(self.id)
        return progress is not None and not progress.is_learner and not self.log.has_snapshot

    @property
    def is_learner(self) -> bool:
        """Whether this node is a member that does not vote."""
        progress = self.tracker.progress.get(self.id)
        return progress is not None and progress.is_learner

    @property
    def committed_in_term(self) -> bool:
        """Whether an entry of the current term is committed. Only then is a leader's commit index up to date."""
        return self.log.term(self.log.committed) == self.term

    @property
    def election_ticks(self) -> int:
        """The election timeout, which grows with the round-trip time between nodes."""
        return self.surroundings.election_ticks(self.config.election_ticks)

    @property
    def is_election_due(self) -> bool:
        """Whether the election timeout has expired.

        It backs off after failed elections, so that slow disks can finish one.
        """
        doublings = min(max(self.leaderless_terms - TERMS_WITHOUT_BACKOFF, 0), DOUBLINGS_MAX)
        return self.election_elapsed >= self.randomized_election_ticks << doublings

    @property
    def hurry_ticks(self) -> int:
        """`HURRY_TICKS` plus the two round trips that a campaign takes between distant nodes."""
        return HURRY_TICKS + 2 * self.surroundings.round_trip_ticks

    # Role transitions.

    def reset(self, term: int) -> None:
        """Reset the voter's state, in this term or a later one."""
        if term != self.term:
            assert term > self.term, "the term decreased"
            self.term = term
            self.vote = NO_NODE
            self.leaderless_terms += 1
        self.lead = NO_NODE
        self.transferee = NO_NODE
        self.lease_given_up = False
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        ticks = self.election_ticks
        self.randomized_election_ticks = ticks + self.random.randrange(ticks)
        self.tracker.reset(self.log.last_index, self.id)
        self.pending_conf_index = 0
        self.uncommitted_bytes = 0
        self.reads = ReadIndexQueue()
        self.pending_reads = []

    def become_follower(self, term: int, lead: int) -> None:
        """Become a follower of `lead`, which is NO_NODE if the leader is unknown."""
        self.reset(term)
        self.lead = lead
        self.role = Role.FOLLOWER

    def become_candidate(self) -> None:
        """Enter the next term as a candidate and vote for this node."""
        assert self.role is not Role.LEADER
        self.reset(self.term + 1)
        self.vote = self.id
        self.role = Role.CANDIDATE

    def become_pre_candidate(self) -> None:
        """Start a pre-vote, which changes neither the term nor the vote."""
        assert self.role is not Role.LEADER
        self.tracker.votes = {}
        self.lead = NO_NODE
        self.role = Role.PRE_CANDIDATE

    def suspect(self) -> None:
        """Schedule an early campaign because the connection to the leader's node broke, as it does after a crash.

        This node still honors its promise, and voters that still hear from the leader reject the campaign. A message
        from the leader cancels it.
        """
        if self.role is Role.FOLLOWER and self.lead != NO_NODE:
            self.hurries = HURRIES
            self.stands_in = 1 + self.random.randrange(self.hurry_ticks)

    # The time-based leader lease.

    def promise(self, leader: int) -> None:
        """Promise not to vote or campaign for the default duration, or for longer if the leader is distant."""
        timeout = self.config.election_timeout_us
        if timeout:
            self.longer_us = self.surroundings.longer_us.get(leader, 0)
            self.promised_us = timeout + self.surroundings.lengthen(leader, self.now_us + timeout)
            self.promised_until_us = max(self.promised_until_us, self.now_us + self.promised_us)

    def take_promise(self, progress: Progress, sent_at: int, longer_us: int, promised_us: int) -> None:
        """Extend the lease with a member's response to a message that was sent at `sent_at`.

        If the member's promise is longer or shorter than this leader's default, `sent_at` is shifted by the difference.
        """
        usual_us = self.config.election_timeout_us
        counted_us = min(promised_us or usual_us + longer_us, TRUSTED_PROMISE_US_MAX)
        if sent_at and counted_us != usual_us:
            sent_at += self.config.drift_adjusted_us(counted_us) - self.config.lease_us
        if sent_at > progress.lease_from:
            progress.lease_from = sent_at

    @property
    def promised(self) -> bool:
        """Whether this voter is still bound by a promise to a leader."""
        return self.now_us < self.promised_until_us

    @property
    def lease_until_us(self) -> int:
        """When this leader's lease expires, or 0 if it has none."""
        if self.role is not Role.LEADER or not self.config.election_timeout_us:
            return 0
        if self.lease_given_up or not self.committed_in_term:
            return 0
        if self.is_alone:
            return self.now_us + self.config.lease_us
        own = self.tracker.progress.get(self.id)
        if own is not None:
            own.lease_from = self.now_us
        answered = self.tracker.lease_from()
        return answered + self.config.lease_us if answered else 0

    # Sending.

    def respond_to_append(self, to: int, index: int, sent_at: int = 0) -> None:
        """Acknowledge the log up to `index`, once it is durable."""
        self.respond(
            Message(
                _APPEND_RESPONSE,
                to,
                self.id,
                self.term,
                index,
                sent_at=sent_at,
                longer_us=self.longer_us,
                promised_us=self.promised_us,
            )
        )

    def respond(self, answer: Message) -> None:
        """Queue a response to an append, to be sent once the log is durable."""
        if len(self.after_append) < UNSENT_MAX:
            self.after_append.append(answer)

    def acknowledge_own(self, index: int) -> None:
        """Queue the leader's acknowledgement of its own entries, replacing an earlier one that is still queued."""
        waiting = self.after_append
        message = Message(_APPEND_RESPONSE, self.id, self.id, self.term, index)
        if waiting and waiting[-1].to == self.id and waiting[-1].kind is _APPEND_RESPONSE:
            waiting[-1] = message
        else:
            waiting.append(message)
