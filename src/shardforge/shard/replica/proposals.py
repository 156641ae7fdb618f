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
        """Called when the entry is durable in the leader's own log, before a majority has it; may never be called."""


class Proposed:
    """The proposals of one entry of the log, and the term in which it was appended."""

    def __init__(self, term: int, proposals: list[Proposal]) -> None:
        self.term = term
        self.proposals = proposals


class Proposals:
    """The proposals that are queued, deferred, or in the log and not applied."""

    __slots__ = ("_deferred", "_logged", "queued")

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
        """Queue what was deferred; whether there was any."""
        found = bool(self._deferred)
        self.queued += self._deferred
        self._deferred.clear()
        return found

    def next(self) -> tuple[list[Proposal], int]:
        """The proposals of the next entry, and its size: everything queued, up to a size, and a Split alone."""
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
        """Refuse some of the queued commands for want of room; whether there were any."""
        queued, self.queued = self.queued, []
        refused: list[Proposal] = []
        for proposal in queued:
            (refused if refuses(proposal.command) else self.queued).append(proposal)
        for proposal in refused:
            proposal.done(Outcome.NO_ROOM)
        return bool(refused)

    def take(self, proposals: list[Proposal]) -> bool:
        """Let what `next` gave go into an entry. False: it was lost meanwhile."""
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
        """The proposals are in the log at an index."""
        self._logged[index] = proposed

    def stored(self, index: int, term: int) -> None:
        """The leader of a term has its entry at an index durable in its own log."""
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
        """Tell those whose entry was to be at an index that an entry is applied there."""
        proposed = self._logged.pop(index, None)
        if proposed is not None:
            for position, proposal in enumerate(proposed.proposals):
                # Where another term's entry took the index, ours is absent, and will stay so.
                proposal.done(outcomes[position] if proposed.term == term else Outcome.REFUSED)

    def lose(self, *, queued: bool) -> None:
        """Give up the logged proposals, whose outcomes nobody here will learn; with `queued`, the queued ones too."""
        lost = [proposal for proposed in self._logged.values() for proposal in proposed.proposals]
        self._logged.clear()
        if queued:
            lost += self.take_all()
        for proposal in lost:
            proposal.done(Outcome.UNKNOWN)
