"""Tracks *losses*: data that a command has omitted, guessed or changed. PURE.

A command that copies data succeeds only if all of it is copied intact, because scripts check exit codes and ignore
warnings. The command adds each loss to a `Losses`, and calls `check` before it makes its result visible. `check` fails
unless the user has accepted each kind of loss with a command-line option.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from shardforge.errors import DatabaseError

SHOWN_MAX: Final = 20
"""An error lists at most this many losses of each kind, and counts the rest."""


class Loss(NamedTuple):
    """One item that is not copied intact."""

    kind: str
    """The category that the user accepts as a whole, such as `large-objects`."""
    what: str
    option: str
    """The command-line option that accepts exactly this kind of loss."""


class LossError(DatabaseError):
    """A command would lose something that the user has not accepted."""

    prefix = ""
    default_sqlstate = "22000"


class Losses:
    """The losses of one run of a command, and the kinds that the user has accepted."""

    def __init__(self, accepted: Iterable[str] = ()) -> None:
        self._accepted = frozenset(accepted)
        self._found: dict[Loss, None] = {}

    def add(self, kind: str, what: str, option: str = "") -> None:
        """Record a loss. `option` defaults to `--accept KIND`."""
        self._found[Loss(kind, what, option or f"--accept {kind}")] = None

    @property
    def found(self) -> list[Loss]:
        """All losses, in the order in which they were added."""
        return list(self._found)

    @property
    def accepted(self) -> list[Loss]:
        """The losses that the user has accepted. The command still prints them."""
        return [loss for loss in self._found if loss.kind in self._accepted]

    @property
    def refused(self) -> list[Loss]:
        """The losses that fail the command."""
        return [loss for loss in self._found if loss.kind not in self._accepted]

    def check(self, hint: str = "") -> None:
        """Raise LossError unless every loss is accepted. `hint` describes the resulting state, or a remedy."""
        refused = self.refused
        if not refused:
            return
        kinds: dict[str, list[str]] = {}
        for loss in refused:
            kinds.setdefault(loss.kind, []).append(loss.what)
        lines = []
        for kind, texts in kinds.items():
            lines += [f"{kind}: {text}" for text in texts[:SHOWN_MAX]]
            if len(texts) > SHOWN_MAX:
                lines.append(f"{kind}: and {len(texts) - SHOWN_MAX} more")
        options = " ".join(dict.fromkeys(loss.option for loss in refused))
        raise LossError(
            "data would be lost or changed",
            detail="\n".join(lines),
            hint=f"{hint} To accept this, add {options}".strip(),
        )
