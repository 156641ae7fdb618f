"""Computes the spans of capture groups within a match, following PostgreSQL's rules ("dissection").

`translate` uses this where the matching engine could assign groups differently. `tree_of` builds a tree of
subexpressions when the pattern is compiled. Once an engine has found a match, `Dissection` divides the matched text
among the tree's nodes, from the root down:

- In a concatenation, the left part gets the longest text (or the shortest, if it is non-greedy) for which the right
  part still matches the rest.
- In an alternation, the first matching branch wins.
- A repeated group captures its last repetition.
- A backreference is assumed to match any text until it is reached. If it then differs from its group, the next possible
  division is tried.

The algorithm thus only needs to test whether a subexpression matches a substring.

The tree has the same shape as PostgreSQL's, because the shape determines which parts are concatenated. Adjacent parts
that have no groups and the same greediness are merged into one. Here `.` is concatenation and `*` is repetition:

    (\\w+?)(?:-(\\w+))?      ->      (\\w+?)  .  ( * ( -  .  (\\w+) ) )

Source: PostgreSQL 15, src/backend/regex/{regcomp,regexec}.c (parseqatom, cdissect).
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache
from typing import Final

from shardforge.scheduler.yielding import each
from shardforge.sql.functions.regex.engines import Backtracking, Linear, Span, Subject, linear, too_complex
from shardforge.sql.types.regex_parser import LONGER, SHORTER, Branches, Part

STEPS_MAX: Final = 10_000_000
"""The maximum number of steps (matcher calls) spent on dissecting one match."""
_CHARACTERS_PER_STEP: Final = 500
"""Scanning this many characters counts as one step, because it takes RE2 as long as the overhead of one call."""

MIXED, _GROUP, _REFERENCE = 4, 8, 16
"""Flags for what a subtree contains: parts with mixed greediness, groups, and backreferences."""
_PREFERENCE: Final = LONGER | SHORTER
_ANY_TEXT: Final = Part(".", 0, None)
_CONTEXTUAL: Final = ("(", r"\A", r"\Z")
"""The prefixes of atoms whose match depends on context: constraints (anchors, lookaround) and backreferences."""
_UNREACHED: Final = "(?:|(?!)(?P=unreached))"
_UNSET: Final = (-1, -1)


@dataclass(frozen=True, eq=False)
class Tree:
    """A subexpression.

    `kind` is "." for a concatenation, "|" for an alternation, "*" for a repetition, "\\" for a backreference, and ""
    for a leaf that contains no groups.
    """

    kind: str
    parts: tuple[Part, ...]
    """The pattern that this subtree matches, ignoring groups."""
    flags: int
    children: tuple[Tree, ...] = ()
    group: int = 0
    quantified: Part = _ANY_TEXT
    """For a repetition or a backreference, the parsed part that holds its minimum and maximum counts."""

    @cached_property
    def linear(self) -> Linear | None:
        """The subtree compiled for RE2, if RE2 supports it."""
        return linear(_written(self.parts))


def _written(parts: tuple[Part, ...]) -> str:
    texts = []
    for part in each(parts):
        atom = "|".join(map(_written, part.branches)) if part.branches else part.text
        texts.append(f"(?:{atom}){_bounds(part)}")
    return "".join(texts)


def _bounds(part: Part) -> str:
    return "" if part.low == part.high == 1 else f"{{{part.low},{'' if part.high is None else part.high}}}"


def _propagated_flags(flags: int) -> int:
    return flags & ~_PREFERENCE | (MIXED if flags & _PREFERENCE == _PREFERENCE else 0)


def _combined(first: int, second: int) -> int:
    return _propagated_flags(first | second) | (first & _PREFERENCE or second & _PREFERENCE)


def _times(atom: Tree, low: int, high: int | None) -> tuple[Part, ...]:
    return atom.parts if low == high == 1 else (Part("", low, high, branches=(atom.parts,)),)


def tree_of(branches: Branches) -> Tree:
    """Build the tree for the branches of an expression or group."""
    subtrees = [_branch(branch) for branch in each(branches)]
    if len(subtrees) == 1:
        return subtrees[0]
    flags = LONGER
    for branch in each(subtrees):
        flags |= _propagated_flags(flags | branch.flags)
    parts = (Part("", branches=tuple(branch.parts for branch in each(subtrees))),)
    return Tree("|", parts, flags, tuple(subtrees)) if _propagated_flags(flags) else Tree("", parts, flags)


def has_uncertain_reference(branches: Branches) -> bool:
    """Whether a backreference refers to a group that is repeated, optional or in one of several branches.

    Unlike Perl, PostgreSQL resets such a group at each repetition, and takes the first branch that matches.
    """
    referenced = {part.reference for part in _all(branches)} - {0}
    return bool(referenced) and not referenced <= set(_certain_groups(branches))


def _certain_groups(branches: Branches) -> Iterator[int]:
    for part in each(branches[0]) if len(branches) == 1 else ():
        if part.low == part.high == 1:
            yield part.group
            yield from _certain_groups(part.branches)


def exhaustive(branches: Branches) -> str:
    """Rewrite the expression so that the `regex` library explores every alternative.

    `regex` skips a repetition that has already failed at the same position, regardless of the captures at that time,
    unless a backreference follows it directly. Each repeated atom is therefore followed by an unreachable
    backreference.
    """
    return f"(?:{_unguarded(branches)})(?P<unreached>)"


def _unguarded(branches: Branches) -> str:
    def written(part: Part) -> str:
        atom = f"({'' if part.group else '?:'}{_unguarded(part.branches)})" if part.branches else part.text
        if part.low == part.high == 1:
            return atom
        return f"(?:{atom}{_UNREACHED if part.branches else ''}){_bounds(part)}{_UNREACHED}"

    return "|".join("".join(map(written, each(branch))) for branch in branches)


def with_narrow_references(branches: Branches) -> Branches:
    """Restrict each backreference to the pattern of its group, which leaves fewer positions to try."""
    groups = {
        part.group: part.branches
        for part in _all(branches)
        if part.group and all(inner.branches or not inner.text.startswith(_CONTEXTUAL) for inner in _all(part.branches))
    }

    def narrowed(inner: Branches) -> Branches:
        return tuple(
            tuple(
                replace(part, branches=groups.get(part.reference) or narrowed(part.branches)) for part in each(branch)
            )
            for branch in inner
        )

    return narrowed(branches)


def _all(branches: Branches) -> Iterator[Part]:
    for branch in branches:
        for part in each(branch):
            yield part
            yield from _all(part.branches)


def _branch(parts: tuple[Part, ...]) -> Tree:
    """Build the tree for a concatenation.

    It is split at the first part that needs dissection into three subtrees: the plain parts before it, that part, and
    the rest.
    """
    plain: list[Part] = []
    preferred = 0
    for at, part in enumerate(each(parts)):
        if part.high == 0:
            continue
        atom = _atom(part)
        if not _propagated_flags(preferred | part.prefers | atom.flags):
            plain += _times(atom, part.low, part.high)
            preferred |= part.prefers | atom.flags
            continue
        before, middle = Tree("", tuple(plain), preferred), _repeated(atom, part)
        if at + 1 == len(parts):
            return _concatenated(before, middle) if plain else middle
        rest = _branch(parts[at + 1 :])
        flags = _combined(part.prefers, atom.flags)
        flags |= _combined(flags, rest.flags)
        if not plain:
            return Tree(".", middle.parts + rest.parts, _combined(0, flags), (middle, rest))
        if not (middle.kind or rest.kind or _propagated_flags(middle.flags | rest.flags)):
            last = Tree("", middle.parts + rest.parts, _combined(middle.flags, rest.flags))
        else:
            last = Tree(".", middle.parts + rest.parts, flags, (middle, rest))
        return _concatenated(before, last)
    return Tree("", tuple(plain), preferred)


def _atom(part: Part) -> Tree:
    if part.reference:
        return Tree("\\", (part if part.branches else _ANY_TEXT,), _REFERENCE, quantified=part)
    atom = tree_of(part.branches) if part.branches else Tree("", (Part(part.text),), 0)
    if not part.group:
        return atom
    if atom.group:  # ((x))
        return Tree(".", atom.parts, atom.flags, (atom, Tree("", (), 0)), part.group)
    return replace(atom, flags=atom.flags | _GROUP, group=part.group)


def _concatenated(left: Tree, right: Tree) -> Tree:
    flags = left.flags | _combined(left.flags, right.flags)
    return Tree(".", left.parts + right.parts, flags, (left, right))


def _repeated(atom: Tree, part: Part) -> Tree:
    """An atom with its quantifier."""
    low, high, own = part.low, part.high, atom.flags & (_PREFERENCE | MIXED)
    flags, parts = _combined(part.prefers, atom.flags), _times(atom, low, high)
    if part.reference:
        return replace(atom, flags=flags)
    if low == high == 1 and (not part.prefers or own in (0, part.prefers)):
        return atom
    if not atom.flags & (_GROUP | _REFERENCE):
        return Tree("", parts, flags)
    if low > 0 and not atom.flags & _REFERENCE:
        # Only the last repetition captures, so the others form one leaf without groups.
        others = _times(atom, low - 1, None if high is None else high - 1)
        return Tree(".", parts, flags, (Tree("", others, flags & _PREFERENCE), atom))
    return Tree("*", parts, flags, (atom,), quantified=part)


@lru_cache(maxsize=512)
def _single(atom: str) -> Backtracking:
    """The matcher of one character or one constraint."""
    return Backtracking(atom)


class Dissection:
    """Computes the capture groups of one match. Its methods raise 54001 after `STEPS_MAX` steps."""

    def __init__(self, subject: Subject, groups: int) -> None:
        self._subject = subject
        self._spans: list[Span] = [_UNSET] * (groups + 1)
        self._steps = 0

    def spans(self, tree: Tree, begin: int, end: int) -> list[Span] | None:
        """Return the spans of the match from `begin` to `end` and its groups, or None if a backreference fails."""
        return [(begin, end), *self._spans[1:]] if self._holds(tree, begin, end) else None

    def _holds(self, tree: Tree, begin: int, end: int) -> bool:
        """Set the groups of a subtree that matches `begin` to `end`. Returns False if a backreference fails."""
        if not tree.flags & (_GROUP | _REFERENCE):
            return True
        before = self._spans.copy()
        if not self._divided(tree, begin, end):
            self._spans = before
            return False
        if tree.group:
            self._spans[tree.group] = (begin, end)
        return True

    def _divided(self, tree: Tree, begin: int, end: int) -> bool:
        match tree.kind:
            case ".":
                left, right = tree.children
                before = self._spans
                for middle in self.ends(left, begin, end):
                    self._spans = before.copy()
                    fits = self._fits(right, middle, end)
                    if fits and self._holds(left, begin, middle) and self._holds(right, middle, end):
                        return True
                return False
            case "|":
                return any(self._fits(one, begin, end) and self._holds(one, begin, end) for one in tree.children)
            case "*":
                return self._repeats(tree, begin, end)
            case "\\":
                return self._matches_backreference(tree.quantified, begin, end)
        return True

    def _matches_backreference(self, reference: Part, begin: int, end: int) -> bool:
        first, last = self._spans[reference.reference]
        if first == last:
            return first >= 0 and begin == end
        count, rest = divmod(end - begin, last - first)
        if rest or count < reference.low or (reference.high is not None and count > reference.high):
            return False
        text, size = self._subject.text, last - first
        # Text that consists of repeated copies equals itself shifted by one copy.
        return not count or (
            text.startswith(text[first:last], begin) and text.startswith(text[begin : end - size], begin + size)
        )

    def _repeats(self, tree: Tree, begin: int, end: int) -> bool:
        """Dissect a repetition. The groups are captured from the last iteration.

        Each iteration takes its preferred length, provided that the remainder still matches.
        """
        (atom,) = tree.children
        low, high, before = tree.quantified.low, tree.quantified.high, self._spans
        if begin == end:
            once = (low > 0 or not atom.flags & SHORTER) and self._fits(atom, begin, end)  # prefer one empty iteration
            return (once and self._holds(atom, begin, end)) or low == 0
        tried: set[tuple[int, int]] = set()
        begins, open_ends = [begin], [self.ends(atom, begin, end)]
        while begins:
            position, count = next(open_ends[-1], None), len(begins)
            if position is None:
                open_ends.pop()
                begins.pop()
                continue
            done = position == end and count >= low
            # If the quantifier has bounds, the iteration count is part of the state.
            state = (position, min(count, low) if high is None else count)
            moves = position > begins[-1] or count < low
            if not done and (not moves or state in tried or count == high):
                continue
            self._spans = before.copy()
            if (done or atom.flags & _REFERENCE) and not self._holds(atom, begins[-1], position):
                continue
            if done:
                return True
            tried.add(state)
            begins.append(position)
            open_ends.append(self.ends(atom, position, end))
        return False

    # ---------------------------------------------------------------- matching subexpressions

    def _spend(self, steps: int) -> None:
        self._steps += steps
        if self._steps > STEPS_MAX:
            raise too_complex()

    def _fits(self, tree: Tree, begin: int, end: int) -> bool:
        self._spend(1)
        if tree.linear is None:
            return end in self._possible_ends(tree.parts, {begin}, end)
        return tree.linear.fits(self._subject, begin, end)

    def ends(self, tree: Tree, begin: int, limit: int) -> Iterator[int]:
        """Yield the positions up to `limit` at which a match of `tree` from `begin` can end, in order of preference."""
        if tree.linear is None:
            yield from sorted(self._possible_ends(tree.parts, {begin}, limit), reverse=not tree.flags & SHORTER)
            return
        position = tree.linear.longest(self._subject, begin, limit)
        if tree.flags & SHORTER:
            for end in range(begin, position + 1):
                self._spend((end - begin) // _CHARACTERS_PER_STEP)
                if self._fits(tree, begin, end):
                    yield end
            return
        while position >= begin:
            self._spend(1 + (position - begin) // _CHARACTERS_PER_STEP)
            yield position
            position = tree.linear.longest(self._subject, begin, position - 1) if position > begin else -1

    def _possible_ends(self, parts: tuple[Part, ...], positions: set[int], limit: int) -> set[int]:
        """Return the possible ends of a sequence of parts that starts at any position in `positions`.

        This tracks all alternatives at once, and is used for parts that RE2 does not support. The `regex` library
        cannot be used, because limiting where its match ends would also hide the text after that position.
        """
        for part in parts:
            for _ in range(part.low):
                positions = self._atom_ends(part, positions, limit)
            frontier, positions, count = positions, set(positions), part.low
            while frontier and count != part.high:
                frontier = self._atom_ends(part, frontier, limit) - positions
                positions |= frontier
                count += 1
        return positions

    def _atom_ends(self, part: Part, positions: set[int], limit: int) -> set[int]:
        """Return the possible ends of an atom that starts at any position in `positions`."""
        self._spend(1 + len(positions))
        if part.branches:
            return set().union(*(self._possible_ends(branch, positions, limit) for branch in part.branches))
        ends = (_single(part.text).end_from(self._subject.text, position) for position in positions)
        return {end for end in ends if 0 <= end <= limit}
