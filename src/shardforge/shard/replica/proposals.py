"""Commands on their way into a shard's log: queued while a sync is under way, then one entry together.

Invariant: `done` of each proposal is called exactly once.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from shardforge.raft.messages import Entry, EntryKind
from shardforge.shard.state.command import Command, Outcome, Split, decode
from shardforge.shard.state.weights import COMMAND_BYTES_MAX, weight

Done = Callable[[Outcome], None]

ENTRY_BYTES_MAX = 2 * COMMAND_BYTES_MAX


class Proposal:
    """A command, and who is told what became of it."""

    def __init__(self, command: Command, done: Done, stored: Callable[[], None] | None = None) -> None:
        self.command = command
        self.done = done
        self.stored = stored
        """This is called when the leader has the entry on disk before a majority does. It may never be called."""


class Proposed:
    """The proposals of one entry of the log, and the term in which it was appended."""

    def __init__(self, term: int, proposals: list[Proposal]) -> None:
        self.term = term
        self.proposals = proposals


class Proposals:
    """The proposals that are queued, deferred, or in the log and not applied."""

    def __init__(self) -> None:
        self.queued: list[Proposal] = []
        self._deferred: list[Proposal] = []
        self._logged: dict[int, Proposed] = {}

    def add(self, proposal: Proposal) -> None:
        """Queue a proposal, after what was deferred."""
        if self._deferred:
            self.undefer()
        self.queued.append(proposal)

    def defer(self, proposal: Proposal) -> None:
        """Keep a proposal until the next one, or `undefer`."""
        self._deferred.append(proposal)

    def undefer(self) -> bool:
        """Queue the deferred proposals. Return whether there were any."""
        found = bool(self._deferred)
        self.queued += self._deferred
        self._deferred.clear()
        return found

    def next(self) -> tuple[list[Proposal], int]:
        """Return the proposals of the next entry, and their size. The size is limited, and a split stands alone."""
        queued = self.queued
        size = 0
        for count, proposal in enumerate(queued):
            more = weight(proposal.command)
            alone = type(proposal.command) is Split or type(queued[0].command) is Split
            if (size + more > ENTRY_BYTES_MAX or alone) and count:
                return queued[:count], size
            size += more
        return queued[:], size

    def refuse(self, refuses: Callable[[Command], bool]) -> bool:
        """Refuse the queued commands that `refuses` picks, for want of room. Return whether there were any."""
        queued, self.queued = self.queued, []
        refused: list[Proposal] = []
        for proposal in queued:
            (refused if refuses(proposal.command) else self.queued).append(proposal)
        for proposal in refused:
            proposal.done(Outcome.NO_ROOM)
        return bool(refused)

    def take(self, proposals: list[Proposal]) -> bool:
        """Remove the proposals that `next` has returned from the queue. Return False if they were refused meanwhile."""
        if not self.queued or self.queued[0] is not proposals[0]:
            return False
        del self.queued[: len(proposals)]
        return True

    def take_all(self) -> list[Proposal]:
        """Remove what is queued or deferred."""
        self.undefer()
        taken, self.queued = self.queued, []
        return taken

    def logged(self, index: int, proposed: Proposed) -> None:
        """Note that the proposals have become the entry at an index."""
        self._logged[index] = proposed

    def stored(self, index: int, term: int) -> None:
        """Tell the proposers that their leader has the entry at an index on its own disk."""
        proposed = self._logged.get(index)
        if proposed is not None and proposed.term == term:
            for proposal in proposed.proposals:
                if proposal.stored is not None:
                    proposal.stored()

    def at(self, index: int) -> Proposed | None:
        """The proposals whose entry was to be at an index."""
        return self._logged.get(index)

    def commands_of(self, entry: Entry) -> list[Command]:
        """The commands of an entry. Those that were proposed here need not be decoded."""
        proposed = self._logged.get(entry.index)
        if proposed is not None and proposed.term == entry.term:
            return [proposal.command for proposal in proposed.proposals]
        return decode(entry.data) if entry.data and entry.kind is EntryKind.NORMAL else []

    def applied(self, index: int, term: int, outcomes: Sequence[Outcome]) -> None:
        """Tell the proposers of the entry at an index their outcomes, now that an entry of `term` is applied there."""
        proposed = self._logged.pop(index, None)
        if proposed is not None:
            for position, proposal in enumerate(proposed.proposals):
                # Where another term's entry took the index, ours is absent, and will stay so.
                proposal.done(outcomes[position] if proposed.term == term else Outcome.REFUSED)

    def lose(self, *, queued: bool) -> None:
        """Tell the proposers of all logged commands that the outcome is unknown. With `queued`, tell all others too."""
        lost = [proposal for proposed in self._logged.values() for proposal in proposed.proposals]
        self._logged.clear()
        if queued:
            lost += self.take_all()
        for proposal in lost:
            proposal.done(Outcome.UNKNOWN)
