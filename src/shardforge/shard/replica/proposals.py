"""Tracks the commands proposed for a shard's log, from the proposal until the proposer learns the outcome.

Proposals queue up while the log is being synced, and then share one Raft entry. A *deferred* proposal is not urgent,
and waits to share the entry of a later proposal.

Invariant: each proposal's `done` is called exactly once.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from shardforge.raft.messages import Entry, EntryKind
from shardforge.shard.state.command import Command, Outcome, Split, decode
from shardforge.shard.state.weights import COMMAND_BYTES_MAX, weight

Done = Callable[[Outcome], None]

ENTRY_BYTES_MAX = 2 * COMMAND_BYTES_MAX


class Proposal:
    """A command, and the callbacks that receive its outcome."""

    def __init__(self, command: Command, done: Done, stored: Callable[[], None] | None = None) -> None:
        self.command = command
        self.done = done
        self.stored = stored
        """Called if the entry becomes durable on the leader before it is on a majority. Otherwise it is not called."""


class Proposed:
    """The proposals in one log entry, and the term in which it was appended."""

    def __init__(self, term: int, proposals: list[Proposal]) -> None:
        self.term = term
        self.proposals = proposals


class Proposals:
    """The proposals that are queued, deferred, or logged but not yet applied."""

    def __init__(self) -> None:
        self.queued: list[Proposal] = []
        self._deferred: list[Proposal] = []
        self._logged: dict[int, Proposed] = {}

    def add(self, proposal: Proposal) -> None:
        """Queue a proposal, after any deferred ones."""
        if self._deferred:
            self.undefer()
        self.queued.append(proposal)

    def defer(self, proposal: Proposal) -> None:
        """Hold a proposal until the next `add` or `undefer`."""
        self._deferred.append(proposal)

    def undefer(self) -> bool:
        """Queue the deferred proposals. Return whether there were any."""
        found = bool(self._deferred)
        self.queued += self._deferred
        self._deferred.clear()
        return found

    def next(self) -> tuple[list[Proposal], int]:
        """Return the proposals for the next entry, and their size.

        The size is limited, and a split gets its own entry.
        """
        queued = self.queued
        size = 0
        for count, proposal in enumerate(queued):
            command_size = weight(proposal.command)
            needs_own_entry = type(proposal.command) is Split or type(queued[0].command) is Split
            if (size + command_size > ENTRY_BYTES_MAX or needs_own_entry) and count:
                return queued[:count], size
            size += command_size
        return queued[:], size

    def refuse(self, refuses: Callable[[Command], bool]) -> bool:
        """Reject the queued commands that match `refuses`, for lack of disk space. Return whether there were any."""
        queued, self.queued = self.queued, []
        refused: list[Proposal] = []
        for proposal in queued:
            (refused if refuses(proposal.command) else self.queued).append(proposal)
        for proposal in refused:
            proposal.done(Outcome.NO_ROOM)
        return bool(refused)

    def take(self, proposals: list[Proposal]) -> bool:
        """Dequeue the proposals that `next` returned. Return False if they have been rejected since."""
        if not self.queued or self.queued[0] is not proposals[0]:
            return False
        del self.queued[: len(proposals)]
        return True

    def take_all(self) -> list[Proposal]:
        """Remove and return all queued and deferred proposals."""
        self.undefer()
        taken, self.queued = self.queued, []
        return taken

    def logged(self, index: int, proposed: Proposed) -> None:
        """Record that the proposals were appended as the entry at `index`."""
        self._logged[index] = proposed

    def stored(self, index: int, term: int) -> None:
        """Notify the proposers that the entry at `index` is durable on their leader."""
        proposed = self._logged.get(index)
        if proposed is not None and proposed.term == term:
            for proposal in proposed.proposals:
                if proposal.stored is not None:
                    proposal.stored()

    def at(self, index: int) -> Proposed | None:
        """Return the proposals that were appended at `index`, or None."""
        return self._logged.get(index)

    def commands_of(self, entry: Entry) -> list[Command]:
        """Return the commands of an entry. Commands that were proposed on this replica need no decoding."""
        proposed = self._logged.get(entry.index)
        if proposed is not None and proposed.term == entry.term:
            return [proposal.command for proposal in proposed.proposals]
        return decode(entry.data) if entry.data and entry.kind is EntryKind.NORMAL else []

    def applied(self, index: int, term: int, outcomes: Sequence[Outcome]) -> None:
        """Report the outcomes to the proposers at `index`, now that an entry of `term` has been applied there."""
        proposed = self._logged.pop(index, None)
        if proposed is not None:
            for position, proposal in enumerate(proposed.proposals):
                # If an entry of another term has this index, ours was overwritten and will never be applied.
                proposal.done(outcomes[position] if proposed.term == term else Outcome.REFUSED)

    def lose(self, *, queued: bool) -> None:
        """Report an unknown outcome for all logged commands, and with `queued` also for the queued ones."""
        lost = [proposal for proposed in self._logged.values() for proposal in proposed.proposals]
        self._logged.clear()
        if queued:
            lost += self.take_all()
        for proposal in lost:
            proposal.done(Outcome.UNKNOWN)
