"""Implements leader election, including the pre-vote that stops a rejoining node from disrupting the group.

A candidate's own vote, like any other, counts only once it is durable. A leadership transfer skips the pre-vote and
overrides the followers' lease promises, which is safe because the leader has already given up its lease.

A "promise" is a follower's commitment not to vote or campaign for some time after it hears from the leader. To "stand"
is to campaign for election. A voter "hurries" if it campaigns early because its connection to the leader broke. A voter
on a sick (unusually slow) node "abstains": it still votes, but avoids campaigning.

Source: thesis sections 3.4, 3.10, 4.2.3, 9.6; etcd-io/raft.
"""

from __future__ import annotations

import enum

from shardforge.raft import replication
from shardforge.raft.messages import NO_NODE, Entry, Message, MessageKind
from shardforge.raft.peer_conditions import FIRST_PROMISE_US
from shardforge.raft.quorum import VoteResult
from shardforge.raft.state import HURRY_TICKS, Raft, Role

_FORCED = b"transfer"
"""The context of a vote request that overrides lease promises."""
ABSTAINED_TIMEOUTS = 6
"""An abstaining voter campaigns anyway after this many election timeouts without a leader, because it may have the only
complete log.
"""


class Campaign(enum.Enum):
    """The kind of a campaign."""

    PRE_ELECTION = "pre-election"
    ELECTION = "election"
    TRANSFER = "transfer"


def tick(raft: Raft) -> None:
    """Advance the election timers of a follower or candidate."""
    raft.leaderless_ticks += 1
    if raft.term > raft.stored_term:
        return  # its vote is not durable yet, and the other nodes' disks may be just as slow
    raft.election_elapsed += 1
    if raft.hurries and not raft.promised:
        raft.stands_in -= 1
        if raft.stands_in <= 0:
            raft.hurries -= 1
            raft.stands_in = 2 + raft.hurry_ticks - HURRY_TICKS + raft.random.randrange(raft.hurry_ticks)
            stand(raft)
            return
    if not raft.is_election_due:
        return
    if stand(raft):
        raft.election_elapsed = 0
    elif raft.is_learner or _abstains(raft):
        raft.lead = NO_NODE  # it cannot campaign, but it no longer follows the unresponsive leader


def stand(raft: Raft) -> bool:
    """Start a campaign, with a pre-vote if so configured. Returns False if this node may not campaign now."""
    if _abstains(raft):
        return False
    return _campaign_if_allowed(raft, Campaign.PRE_ELECTION if raft.config.pre_vote else Campaign.ELECTION)


def _abstains(raft: Raft) -> bool:
    within_limit = raft.leaderless_ticks < ABSTAINED_TIMEOUTS * raft.election_ticks
    return raft.id in raft.surroundings.sick and within_limit and not raft.is_alone


def on_timeout_now(raft: Raft, _message: Message) -> None:
    """Campaign immediately, because the leader is transferring leadership to this node."""
    if raft.role is Role.FOLLOWER:
        _campaign_if_allowed(raft, Campaign.TRANSFER)


def _campaign_if_allowed(raft: Raft, campaign: Campaign) -> bool:
    if raft.role is Role.LEADER or not raft.promotable:
        return False
    if raft.promised and campaign is not Campaign.TRANSFER:
        return False
    # With an unapplied membership change, votes would be counted against the wrong configuration.
    if raft.log.has_unapplied_conf_change():
        return False
    _campaign(raft, campaign)
    return True


def _campaign(raft: Raft, campaign: Campaign) -> None:
    if campaign is Campaign.PRE_ELECTION:
        raft.become_pre_candidate()
        term = raft.term + 1
        request_kind, response_kind = MessageKind.PRE_VOTE, MessageKind.PRE_VOTE_RESPONSE
    else:
        raft.become_candidate()
        term = raft.term
        request_kind, response_kind = MessageKind.VOTE, MessageKind.VOTE_RESPONSE
    index, log_term = raft.log.last_index, raft.log.last_term
    context = _FORCED if campaign is Campaign.TRANSFER else b""
    for voter in sorted(raft.tracker.configuration.voters):
        if voter == raft.id:
            raft.after_append.append(Message(response_kind, voter, voter, term))
        else:
            raft.messages.append(Message(request_kind, voter, raft.id, term, index, log_term, context=context))


def renew_leadership(raft: Raft) -> None:
    """Campaign for a new term to regain the lease that the leader gave up for a failed transfer.

    The TIMEOUT_NOW message may be delayed arbitrarily, so while the current term lasts, the transfer target can still
    get itself elected. Once a quorum has voted in the new term, it cannot. This campaign may safely override the
    followers' promises, because they were made to this same leader.

    An abstaining leader steps down instead.
    """
    if _abstains(raft):
        raft.become_follower(raft.term, NO_NODE)
    elif raft.promotable and not raft.log.has_unapplied_conf_change():
        raft.become_follower(raft.term, NO_NODE)
        _campaign(raft, Campaign.TRANSFER)


def withholds_vote(raft: Raft, message: Message) -> bool:
    """Whether to ignore a vote request because this node has heard from a leader too recently."""
    if message.context == _FORCED:
        return False
    if raft.promised:
        return True
    has_live_leader = raft.lead != NO_NODE and not raft.hurries and raft.election_elapsed < raft.election_ticks
    return has_live_leader and raft.config.check_quorum and message.term > raft.term


def on_vote_request(raft: Raft, message: Message) -> None:
    """Grant or reject a vote or pre-vote. A node votes once per term, and only for an up-to-date log."""
    is_vote = message.kind is MessageKind.VOTE
    response_kind = MessageKind.VOTE_RESPONSE if is_vote else MessageKind.PRE_VOTE_RESPONSE
    if can_vote(raft, message) and raft.log.is_up_to_date(message.index, message.log_term):
        # Respond with the candidate's term, because a pre-vote is for a term that no node has entered yet.
        raft.after_append.append(Message(response_kind, message.sender, raft.id, message.term))
        if is_vote:
            raft.election_elapsed = 0
            raft.stands_in = 2 * raft.hurry_ticks
            raft.vote = message.sender
    else:
        raft.after_append.append(_vote_rejection(raft, response_kind, message.sender))


def _vote_rejection(raft: Raft, response_kind: MessageKind, to: int) -> Message:
    """Build a vote rejection. A node that is no longer a voter includes its last committed entry.

    The entry lets a candidate learn that a membership change was committed. Otherwise a candidate that missed that
    commit, and has a shorter log than the removed voters, would request their votes forever. They would reject it, and
    cannot campaign themselves. (raft-rs does the same.)
    """
    index = log_term = 0
    if raft.id not in raft.tracker.configuration.voters:
        index = raft.log.committed
        log_term = raft.log.term(index) or 0
    return Message(response_kind, to, raft.id, raft.term, index, log_term, reject=True)


def _learn_commit(raft: Raft, message: Message) -> bool:
    """Adopt the commit index from a rejection. Returns whether a membership change must now be applied first."""
    log = raft.log
    if not message.log_term or message.index <= log.committed or not log.matches(message.index, message.log_term):
        return False
    log.commit_to(message.index)
    return log.has_unapplied_conf_change()


def can_vote(raft: Raft, message: Message) -> bool:
    """Whether this node is free to vote for the sender.

    It is if it already voted for the sender, if it has neither a vote nor a leader in this term, or if the request is a
    pre-vote for a future term. Learners also vote when asked, because the candidate may learn of their promotion before
    they do.
    """
    return (
        raft.vote == message.sender
        or (raft.vote == NO_NODE and raft.lead == NO_NODE)
        or (message.kind is MessageKind.PRE_VOTE and message.term > raft.term)
    )


def on_vote_response(raft: Raft, message: Message) -> None:
    """Count a vote. Late responses to an earlier pre-vote do not count in the real election."""
    expected_kind = MessageKind.VOTE_RESPONSE if raft.role is Role.CANDIDATE else MessageKind.PRE_VOTE_RESPONSE
    if message.kind is not expected_kind:
        return
    if message.reject and _learn_commit(raft, message):
        raft.become_follower(raft.term, NO_NODE)
        return
    raft.tracker.votes.setdefault(message.sender, not message.reject)
    result = raft.tracker.tally()
    if result is VoteResult.WON:
        if raft.role is Role.PRE_CANDIDATE:
            _campaign(raft, Campaign.ELECTION)
        else:
            become_leader(raft)
            replication.broadcast_append(raft)
    elif result is VoteResult.LOST:
        raft.become_follower(raft.term, NO_NODE)


def inherit(raft: Raft, since_us: int) -> None:
    """Become the leader of a new group's first term without an election.

    The caller guarantees that every initial member started in this term with its vote cast for this node, that none
    started before `since_us`, and that this node has not led the term before. No other node can therefore win the term,
    and the promise that every member starts with gives this node a lease.
    """
    assert raft.vote == raft.id, "the term belongs to another node"
    assert raft.log.last_index == raft.log.applied, "something was appended in the term"
    raft.role = Role.CANDIDATE
    become_leader(raft)
    for progress in raft.tracker.progress.values():
        raft.take_promise(progress, since_us, 0, min(raft.config.election_timeout_us, FIRST_PROMISE_US))
        progress.recently_active = True
    replication.broadcast_append(raft)


def become_leader(raft: Raft) -> None:
    """Become leader and append an empty entry, whose commit also commits the entries of earlier terms."""
    assert raft.role is Role.CANDIDATE
    raft.leaderless_ticks = raft.leaderless_terms = 0
    raft.reset(raft.term)
    raft.lead = raft.id
    raft.role = Role.LEADER
    progress = raft.tracker.progress[raft.id]
    progress.become_replicate()
    progress.recently_active = True
    # The log may contain an unapplied membership change, so accept no new one until the whole log is applied.
    raft.pending_conf_index = raft.log.last_index
    raft.log.append([Entry(raft.log.last_index + 1, raft.term, b"")])
    raft.acknowledge_own(raft.log.last_index)
