"""What is to be made, what would not work, and how the user is told."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.losses import Losses

NAMES_MAX: Final = 5


class Definition(NamedTuple):
    """One object, and the statements that make it. If they fail, the move goes on unless it is `needed`."""

    what: str
    statements: str
    needed: bool = True


class Finding(NamedTuple):
    """Something that would not work here. A move goes on in spite of it unless it `blocks`."""

    what: str
    why: str
    remedy: str = ""
    """A statement that mends it."""
    blocks: bool = True
    where: str = "At the source"
    loss: str = ""
    """The kind of loss, if something does not arrive as it is. The move then goes on only if that is accepted."""


def listed(names: Sequence[str]) -> str:
    """The first few names."""
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    return ", ".join(names[:NAMES_MAX]) + more


def lines(found: Iterable[Finding], blocking: str = "Does not work") -> Iterator[str]:
    """The findings that block, and then the notes. Those of one cause share a line, which their remedies follow."""
    groups: dict[tuple[bool, str, str], list[Finding]] = defaultdict(list)
    for one in sorted(found, key=lambda one: not one.blocks):
        groups[one.blocks, one.why, one.where].append(one)
    for (blocks, why, where), group in groups.items():
        names, remedies = [one.what for one in group], dict.fromkeys(one.remedy for one in group if one.remedy)
        shown = listed(names) if len(remedies) == len(names) else ", ".join(names)  # the remedies name the others
        yield f"{blocking if blocks else 'Note'}: {shown}: {why}."
        if remedies:
            yield f"  {where}:"
            yield from (f"    {remedy};" for remedy in remedies)


def report(found: Iterable[Finding], losses: Losses) -> None:
    """Add the findings that are losses to the report."""
    for one in found:
        if one.loss:
            losses.add(one.loss, f"{one.what}: {one.why}" + f". {one.where}: {one.remedy}" * bool(one.remedy))


def refuse(found: Iterable[Finding], hint: str = "") -> None:
    """Raises: 55000 with the findings that block a move."""
    if detail := "\n  ".join(lines(one for one in found if one.blocks)):
        raise QueryError("the database cannot move as it is", "55000", detail=detail, hint=hint)
