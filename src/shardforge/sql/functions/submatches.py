"""Where the groups of a regular expression match, by PostgreSQL's rules.

RE2 says whether a part of an expression matches a part of the text. That is enough to take a match apart: the first of
two neighbours gets the longest text (or, if it prefers that, the shortest) with which the second still matches the
rest; of several branches the first that matches counts; of a repeated group the last repetition does. The tree has
PostgreSQL's shape, because its shape decides which parts are neighbours: parts without groups that prefer the same are
one part.

    (\\w+?)(?:-(\\w+))?      ->      (\\w+?)  .  ( * ( -  .  (\\w+) ) )

Source: PostgreSQL 15, src/backend/regex/{regcomp,regexec}.c (parseqatom, cdissect).
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final, TypeAlias

from shardforge.errors import QueryError
from shardforge.sql.functions.matching import Match, Span, Subject, linear
from shardforge.turns import each

DISSECTED_MAX: Final = 20_000
"""Bytes of one match that are taken apart: the time grows with their square."""

LONGER, SHORTER = 1, 2
"""What a part prefers to match."""
_MIXED, _GROUP = 4, 8
"""What it holds: parts that prefer different things, and groups."""
_PREFERENCE: Final = LONGER | SHORTER


@dataclass(frozen=True, slots=True)
class Part:
    """An atom and its quantifier. `prefers`: LONGER or SHORTER, 0 without one; `branches`: what parentheses hold."""

    text: str
    low: int
    high: int | None
    prefers: int
    group: int = 0
    branches: Branches = ()


Branches: TypeAlias = tuple[tuple[Part, ...], ...]


@dataclass(frozen=True, slots=True)
class Tree:
    """A part of an expression. `kind`: "" for one without groups, "." neighbours, "|" branches, "*" a repetition."""

    kind: str
    text: str
    flags: int
    children: tuple[Tree, ...] = ()
    group: int = 0
    high: int | None = None


def _up(flags: int) -> int:
    return flags & (_MIXED | _GROUP) | (_MIXED if flags & _PREFERENCE == _PREFERENCE else 0)


def _combined(first: int, second: int) -> int:
    return _up(first | second) | (first & _PREFERENCE or second & _PREFERENCE)


def _times(text: str, low: int, high: int | None) -> str:
    return f"(?:{text}){{{low},{'' if high is None else high}}}" if (low, high) != (1, 1) else f"(?:{text})"


def tree_of(branches: Branches) -> Tree:
    """The branches of an expression, or of a group, as one part."""
    made = [_branch(branch) for branch in each(branches)]
    if len(made) == 1:
        return made[0]
    flags = LONGER
    for branch in each(made):
        flags |= _up(flags | branch.flags)
    text = "|".join(f"(?:{branch.text})" for branch in each(made))
    return Tree("|" if _up(flags) else "", text, flags, tuple(made) if _up(flags) else ())


def _branch(parts: tuple[Part, ...]) -> Tree:
    """Parts in a row. Those before the first that is of interest are one, it is another, and so is the rest."""
    before = Tree("", "", 0)
    for at, part in enumerate(parts):
        if part.high == 0:
            continue
        atom = tree_of(part.branches) if part.branches else Tree("", part.text, 0)
        if part.group:
            atom = _captured(atom, part.group)
        flags = before.flags | part.prefers | atom.flags
        if not _up(flags):
            before = Tree("", before.text + _times(atom.text, part.low, part.high), flags)
            continue
        middle = _repeated(atom, part)
        if at + 1 == len(parts):
            return _neighbours(before, middle) if before.text else middle
        rest = _branch(parts[at + 1 :])
        flags = _combined(part.prefers, atom.flags)
        flags |= _combined(flags, rest.flags)
        if not before.text:
            return Tree(".", middle.text + _alone(rest), _combined(0, flags), (middle, rest))
        if not (middle.kind or rest.kind or _up(middle.flags | rest.flags)):
            last = Tree("", middle.text + _alone(rest), _combined(middle.flags, rest.flags))
        else:
            last = Tree(".", middle.text + _alone(rest), flags, (middle, rest))
        return _neighbours(before, last)
    return before


def _captured(atom: Tree, group: int) -> Tree:
    if atom.group:  # ((x))
        return Tree(".", atom.text, atom.flags, (atom, Tree("", "", 0)), group)
    return replace(atom, flags=atom.flags | _GROUP, group=group)


def _alone(tree: Tree) -> str:
    return f"(?:{tree.text})" if tree.kind == "|" or "|" in tree.text else tree.text


def _neighbours(left: Tree, right: Tree) -> Tree:
    flags = left.flags | _combined(left.flags, right.flags)
    return Tree(".", _alone(left) + _alone(right), flags, (left, right))


def _repeated(atom: Tree, part: Part) -> Tree:
    """An atom with its quantifier."""
    low, high, own = part.low, part.high, atom.flags & (_PREFERENCE | _MIXED)
    if low == high == 1 and (not part.prefers or own in (0, part.prefers)):
        return replace(atom, text=_times(atom.text, 1, 1))
    flags, text = _combined(part.prefers, atom.flags), _times(atom.text, low, high)
    if not atom.flags & _GROUP:
        return Tree("", text, flags)
    if low > 0:  # only the last repetition counts, so that the others are one part without groups
        others = _times(atom.text, low - 1, None if high is None else high - 1)
        return Tree(".", text, flags, (Tree("", others, flags & _PREFERENCE), atom))
    return Tree("*", text, flags, (atom,), high=high)


class Dissection:
    """One expression, ready to take its matches apart."""

    def __init__(self, branches: Branches, groups: int, flags: int) -> None:
        """Raises re2.error when RE2 does not know all that is in the expression."""
        self._tree = tree_of(branches)
        self._groups = groups
        self._flags = flags
        linear(self._tree.text, flags)  # what knows the whole knows its parts

    def match(self, subject: Subject, begin: int, end: int) -> Match:
        """The match between two characters, with its groups. Raises: 54001."""
        low, high = subject.byte(begin), subject.byte(end)
        if high - low > DISSECTED_MAX:
            raise QueryError(
                "regular expression is too complex",
                "54001",
                hint=f"Groups are looked for in matches of up to {DISSECTED_MAX} bytes.",
            )
        spans: list[Span] = [(low, high), *[(-1, -1)] * self._groups]
        self._dissect(self._tree, subject, low, high, spans)
        return Match(subject.text, [(subject.character(first), subject.character(last)) for first, last in spans])

    def _dissect(self, tree: Tree, subject: Subject, begin: int, end: int, spans: list[Span]) -> None:
        if tree.group:
            spans[tree.group] = (begin, end)
        if not tree.flags & _GROUP:
            return
        if tree.kind == ".":
            left, right = tree.children
            middle = next(
                place for place in self._ends(left, subject, begin, end) if self._fits(right, subject, place, end)
            )
            self._dissect(left, subject, begin, middle, spans)
            self._dissect(right, subject, middle, end, spans)
        elif tree.kind == "|":
            self._dissect(
                next(b for b in tree.children if self._fits(b, subject, begin, end)), subject, begin, end, spans
            )
        elif tree.kind == "*":
            (atom,) = tree.children
            if begin < end:
                self._dissect(atom, subject, self._last_begin(tree, subject, begin, end), end, spans)
            elif not atom.flags & SHORTER and self._fits(atom, subject, begin, end):
                self._dissect(atom, subject, begin, end, spans)  # rather once than not at all

    def _fits(self, tree: Tree, subject: Subject, begin: int, end: int) -> bool:
        return linear(tree.text, self._flags).fits(subject, begin, end)

    def _ends(self, tree: Tree, subject: Subject, begin: int, end: int) -> Iterator[int]:
        """Where a part that begins at a place may end, what it prefers first."""
        matcher = linear(tree.text, self._flags)
        if tree.flags & SHORTER:
            yield from (place for place in range(begin, end + 1) if matcher.fits(subject, begin, place))
            return
        place: int | None = end
        while place is not None and place >= begin:
            place = matcher.longest(subject, begin, place)
            if place is not None:
                yield place
                place -= 1

    def _last_begin(self, tree: Tree, subject: Subject, begin: int, end: int) -> int:
        """Where the last repetition begins: each one before takes what it prefers and leaves a rest that fits."""
        (atom,) = tree.children
        tried: set[tuple[int, int]] = set()
        begins, open_ends = [begin], [self._ends(atom, subject, begin, end)]
        while True:
            place = next(open_ends[-1], None)
            if place == end:
                return begins[-1]
            if place is None:
                open_ends.pop()
                begins.pop()
                continue
            # With an upper bound it matters how many repetitions are left.
            state = (place, 0 if tree.high is None else len(begins))
            if place > begins[-1] and state not in tried and (tree.high is None or len(begins) < tree.high):
                tried.add(state)
                begins.append(place)
                open_ends.append(self._ends(atom, subject, place, end))
