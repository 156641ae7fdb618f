"""Defines `Definition`, an object that a migration must create, and `Finding`, a problem to report to the user.

A finding either blocks the migration, or is a note. It may also be a *loss*: something that would be omitted or
changed, which stops the migration unless the user accepts it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.losses import Losses

NAMES_MAX: Final = 5


class Definition(NamedTuple):
    """An object and the statements that create it. Their failure blocks the migration only if it is `needed`."""

    what: str
    statements: str
    needed: bool = True


class Finding(NamedTuple):
    """A problem with migrating something to the cluster. It stops the migration only if `blocks` is set."""

    what: str
    why: str
    remedy: str = ""
    """A statement that fixes the problem."""
    blocks: bool = True
    where: str = "On the source"
    loss: str = ""
    """The kind of loss, if something would be omitted or changed. The user must accept it for the migration to run."""


def listed(names: Sequence[str]) -> str:
    """Join the first few names, followed by a count of the rest."""
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    return ", ".join(names[:NAMES_MAX]) + more


def lines(found: Iterable[Finding], blocking: str = "Does not work") -> Iterator[str]:
    """Format the blocking findings, then the notes.

    Findings with the same cause share a line, followed by their fixes.
    """
    groups: dict[tuple[bool, str, str], list[Finding]] = defaultdict(list)
    for one in sorted(found, key=lambda one: not one.blocks):
        groups[one.blocks, one.why, one.where].append(one)
    for (blocks, why, where), group in groups.items():
        names, remedies = [one.what for one in group], dict.fromkeys(one.remedy for one in group if one.remedy)
        shown = listed(names) if len(remedies) == len(names) else ", ".join(names)  # the fixes list all names
        yield f"{blocking if blocks else 'Note'}: {shown}: {why}."
        if remedies:
            yield f"  {where}:"
            yield from (f"    {remedy};" for remedy in remedies)


def report(found: Iterable[Finding], losses: Losses) -> None:
    """Add the findings that are losses to `losses`."""
    for one in found:
        if one.loss:
            losses.add(one.loss, f"{one.what}: {one.why}" + f". {one.where}: {one.remedy}" * bool(one.remedy))


def refuse(found: Iterable[Finding], hint: str = "") -> None:
    """Raise 55000, listing the blocking findings, if there are any."""
    if detail := "\n  ".join(lines(one for one in found if one.blocks)):
        raise QueryError("the database cannot move as it is", "55000", detail=detail, hint=hint)
