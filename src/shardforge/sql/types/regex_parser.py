"""Parses PostgreSQL's advanced regular expressions (AREs) and rewrites them for `re`, `regex` and RE2.

The output does not depend on those libraries' own definitions of letters and case: classes and case variants are
spelled out explicitly, using `letters`. The only syntax in which the libraries differ is the end-of-text anchor, `\\Z`.

Source: PostgreSQL 15, chapter 9.7.3, and src/backend/regex/regc_locale.c.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final, NamedTuple

from shardforge.encoding import letters
from shardforge.encoding.letters import Ranges
from shardforge.errors import QueryError, unsupported
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import Pile, in_order
from shardforge.scheduler.yielding import ROWS, each, yield_point
from shardforge.sql.types.regex_alphabet import ASCII, NATURAL, Alphabet, by_class
from shardforge.sql.types.regex_options import Flags, without_comments

REPEAT_MAX = 255
LONGER, SHORTER = 1, 2
"""A part's preference for the longer or the shorter match."""
_NEWLINE: Final = (0x0A, 0x0A)
_USES_LETTER_CLASSES: Final = re.compile(r"\\[wWmMyY]|\[:")
UNDER_C: Final = "\0"
"""A prefix that makes an expression use the classes and cases of COLLATE "C". SQL text never contains it."""
_MANY_CHOICES = 1000
_NO_GROUP = re.compile(r"(?!\()|\(\?<?[=!]")
"""Matches the start of a bare constraint or lookaround, which can be quantified only inside a group."""
_SHORTHANDS = {"d": "digit", "s": "space", "w": "word", "D": "digit", "S": "space", "W": "word"}
"""The class of each shorthand escape. An upper-case letter denotes the complement."""
_ESCAPES = {
    "a": "\a",
    "b": "\b",
    "B": "\\",
    "e": "\x1b",
    "f": "\f",
    "n": "\n",
    "r": "\r",
    "t": "\t",
    "v": "\v",
}
_BOUNDARIES = {
    "m": "(?<!{0})(?={0})",
    "M": "(?<={0})(?!{0})",
    "y": "(?:(?<!{0})(?={0})|(?<={0})(?!{0}))",
    "Y": "(?:(?<={0})(?={0})|(?<!{0})(?!{0}))",
}
"""Templates for the word-boundary constraints. `{0}` is the class of word characters."""


def invalid(why: str) -> QueryError:
    """Build the error (2201B) for an invalid regular expression, with PostgreSQL's wording."""
    return QueryError(f"invalid regular expression: {why}", "2201B")


@dataclass(frozen=True, slots=True)
class Part:
    """An atom and its quantifier. `prefers` is LONGER, SHORTER or 0, and `branches` is a group's contents."""

    text: str
    low: int = 1
    high: int | None = 1
    prefers: int = 0
    group: int = 0
    branches: Branches = ()
    reference: int = 0
    """The group that a backreference refers to."""


type Branches = tuple[tuple[Part, ...], ...]


@dataclass(slots=True)
class Node:
    """A parsed subexpression: its rewritten text, and the properties that determine how it must be matched."""

    text: str
    shortest: int
    longest: int | None
    """The minimum and maximum match lengths. None means unbounded."""
    greedy: bool | None = None
    """Whether it prefers the longest (True) or shortest (False) match, or has no preference (None)."""
    literal: str | None = None
    capturing: bool = False
    mixed: bool = False
    """Whether a group contains conflicting preferences, so that submatches could differ from PostgreSQL's."""
    competing: bool = False
    """Whether it has alternatives of which more than one could match at the same position."""
    constraint: bool = False
    """Whether it inspects the context around the match's end, so that the text must not be truncated there."""
    ends_text: bool = False
    """Whether every match must end at the end of the text."""
    first: str | None = None
    """The character with which every match starts, if there is only one."""
    choices: int = 0
    """The number of choices that a backtracking matcher has to make."""
    group: int = 0
    """The number of a capturing group."""
    branches: Branches = ()
    """The branches inside a group."""
    reference: int = 0
    """The number of the referenced group if this node is a backreference, or else 0."""

    @property
    def fixed(self) -> bool:
        return self.shortest == self.longest


_QUANTIFIER = re.compile(r"(?:([*+?])|\{0*([0-9]{1,3})(?:(,)(?:0*([0-9]{1,3}))?)?\})(\?)?")
_REPETITION = re.compile(r"\{[0-9]")
PARTS_MAX = 43_000
"""PostgreSQL rejects a concatenation of more atoms than this as too complex."""


class _Parser:
    """A recursive-descent parser for one expression."""

    def __init__(self, source: str, flags: Flags, alphabet: Alphabet) -> None:
        self.source = source
        self.alphabet = alphabet
        self.refers_back = False
        self.at = 0
        self.flags = flags
        self.groups = 0
        self.closed: set[int] = set()
        self.in_lookaround = 0
        self.lazy = False
        """Whether any quantifier is non-greedy."""

    def peek(self, text: str) -> bool:
        return self.source.startswith(text, self.at)

    def expression(self, *, nested: bool) -> Node:
        branches = Pile([self.branch(nested=nested)])
        while self.peek("|"):
            self.at += 1
            branches.append(self.branch(nested=nested))
        return branches[0] if len(branches) == 1 else _alternatives(branches)

    def branch(self, *, nested: bool) -> Node:
        parts: list[Node] = []
        yield_point()
        while self.at < len(self.source):
            if self.peek("|") or (nested and self.peek(")")):
                break
            if len(parts) == PARTS_MAX:
                raise invalid("regular expression is too complex")
            parts.append(self.quantified())
            if not len(parts) % ROWS:
                yield_point()
        return _sequence(parts)

    # ---------------------------------------------------------------- quantifiers

    def quantified(self) -> Node:
        start = self.at
        atom = self.atom()
        bounds = self.quantifier()
        if bounds is None:
            part = Part(atom.text, 1, 1, 0, atom.group, atom.branches, atom.reference)
            return replace(atom, group=0, reference=0, branches=((part,),))
        if atom.constraint and atom.longest == 0 and _NO_GROUP.match(self.source, start):
            raise invalid("quantifier operand invalid")
        low, high, text, greedy = bounds
        if self.quantifier() is not None:
            raise invalid("quantifier operand invalid")
        longest = None if high is None or atom.longest is None else high * atom.longest
        if atom.longest == 0:
            longest = 0
        fixed_count = low == high
        prefers = 0 if text.startswith("{") and "," not in text else LONGER if greedy else SHORTER
        part = Part(atom.text, low, high, prefers, atom.group, atom.branches, atom.reference)
        # A backreference to a group that did not participate fails, even if the backreference is optional.
        condition = f"(?({atom.reference})|(?!))" if atom.reference and low == 0 and high != 0 else ""
        return Node(
            condition + atom.text + text,
            low * atom.shortest,
            longest,
            greedy=atom.greedy if fixed_count and atom.greedy is not None else None if fixed_count else greedy,
            capturing=atom.capturing,
            mixed=atom.mixed
            or (atom.greedy is not None and atom.greedy != greedy and not fixed_count)
            or (atom.capturing and (atom.shortest == 0 or (high != 1 and not atom.fixed))),
            competing=atom.competing,
            constraint=atom.constraint,
            first=atom.first if low else None,
            choices=_MANY_CHOICES if atom.choices and high != 1 else atom.choices + (not fixed_count),
            branches=((part,),),
        )

    def quantifier(self) -> tuple[int, int | None, str, bool] | None:
        match = _QUANTIFIER.match(self.source, self.at)
        if match is None:
            if _REPETITION.match(self.source, self.at):
                raise invalid(
                    "braces {} not balanced" if "}" not in self.source[self.at :] else "invalid repetition count(s)"
                )
            return None
        self.at = match.end()
        low: int
        high: int | None
        if match[1]:
            low, high = {"*": (0, None), "+": (1, None), "?": (0, 1)}[match[1]]
            text = match[1]
        else:
            low = int(match[2])
            high = (int(match[4]) if match[4] else None) if match[3] else low
            if low > REPEAT_MAX or (high is not None and (high > REPEAT_MAX or high < low)):
                raise invalid("invalid repetition count(s)")
            text = f"{{{low},{'' if high is None else high}}}" if match[3] else f"{{{low}}}"
        lazy = bool(match[5])
        self.lazy = self.lazy or lazy
        return low, high, text + ("?" if lazy and low != high else ""), not lazy

    # ---------------------------------------------------------------- atoms

    def atom(self) -> Node:
        char = self.source[self.at]
        if char in "*+?":
            raise invalid("quantifier operand invalid")
        if char == "{" and "0" <= self.source[self.at + 1 : self.at + 2] <= "9":
            raise invalid("quantifier operand invalid")
        self.at += 1
        match char:
            case "(":
                return self.group()
            case ")":
                raise invalid("parentheses () not balanced")
            case "[":
                return self.bracket()
            case ".":
                return Node("." if self.flags.dot_newline else r"[^\n]", 1, 1)
            case "^":
                return Node("(?m:^)" if self.flags.line_anchors else r"\A", 0, 0, constraint=True)
            case "$":
                if self.flags.line_anchors:
                    return Node("(?m:$)", 0, 0, constraint=True)
                return Node(r"\Z", 0, 0, constraint=True, ends_text=True)
            case "\\":
                return self.escape()
        return self.character(char)

    def character(self, char: str) -> Node:
        text = _character(char, self.alphabet, self.flags.ignore_case)
        return Node(text, 1, 1, literal=char, first=letters.upper(letters.lower(char)))

    def boundary(self, letter: str) -> Node:
        word = letters.bracketed(self.alphabet.members_of("word"))
        return Node(_BOUNDARIES[letter].format(word), 0, 0, constraint=True)

    def group(self) -> Node:
        for opening in ("?:", "?=", "?!", "?<=", "?<!"):
            if self.peek(opening):
                self.at += len(opening)
                return self.plain_group() if opening == "?:" else self.lookaround(opening)
        if self.peek("?"):
            raise invalid("quantifier operand invalid")
        number = 0
        if not self.in_lookaround:
            self.groups += 1
            number = self.groups
        inner = self.expression(nested=True)
        self.close()
        if not number:
            return self.wrapped(inner, f"(?:{inner.text})")
        self.closed.add(number)
        node = self.wrapped(inner, f"({inner.text})")
        node.capturing, node.group = True, number
        return node

    def wrapped(self, inner: Node, text: str) -> Node:
        return replace(inner, text=text, literal=None)

    def plain_group(self) -> Node:
        inner = self.expression(nested=True)
        self.close()
        return self.wrapped(inner, f"(?:{inner.text})")

    def lookaround(self, opening: str) -> Node:
        self.in_lookaround += 1
        inner = self.expression(nested=True)
        self.in_lookaround -= 1
        self.close()
        # Only `regex` supports variable-length lookbehind.
        choices = _MANY_CHOICES if "<" in opening and not inner.fixed else inner.choices
        return Node(f"({opening}{inner.text})", 0, 0, constraint=True, choices=choices)

    def close(self) -> None:
        if not self.peek(")"):
            raise invalid("parentheses () not balanced")
        self.at += 1

    def escape(self) -> Node:
        char = self.source[self.at : self.at + 1]
        if not char:
            raise invalid("invalid escape \\ sequence")
        if char in _SHORTHANDS:
            self.at += 1
            members = self.alphabet.members_of(_SHORTHANDS[char])
            return Node(_negated_bracket(members) if char.isupper() else letters.bracketed(members), 1, 1)
        if char in _BOUNDARIES:
            self.at += 1
            return self.boundary(char)
        if char in "AZ":
            self.at += 1
            return Node(f"\\{char}", 0, 0, constraint=True, ends_text=char == "Z")
        reference = re.compile("[1-9][0-9]{0,9}").match(self.source, self.at)
        if reference and (int(reference[0]) < 10 or int(reference[0]) <= self.groups):
            number = int(reference[0])
            if number not in self.closed or self.in_lookaround:
                raise invalid("invalid backreference number")
            self.at = reference.end()
            self.refers_back = True
            return Node(f"(?:\\{number})", 0, None, mixed=True, reference=number)
        return self.character(self.character_escape())

    def character_escape(self) -> str:
        """Parse an escape and return the character that it denotes. `at` is just after the backslash."""
        match = re.compile(
            r"u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|x([0-9a-fA-F]+)|c(.)|(0[0-7]{0,2}|[0-7]{2,3})|(.)",
            re.DOTALL,
        ).match(self.source, self.at)
        if match is None:
            raise invalid("invalid escape \\ sequence")
        self.at = match.end()
        digits = match[1] or match[2] or match[3]
        if digits:
            if int(digits, 16) > 0x10FFFF:
                raise invalid("invalid escape \\ sequence")
            return chr(int(digits, 16))
        if match[4]:
            return chr(ord(match[4]) & 0x1F)
        if match[5]:
            return chr(int(match[5], 8))
        char = match[6]
        if char in _ESCAPES:
            return _ESCAPES[char]
        if char.isascii() and char.isalnum():
            raise invalid("invalid escape \\ sequence")
        return char

    # ---------------------------------------------------------------- brackets

    def bracket(self) -> Node:
        for word, constraint in (("[:<:]]", "m"), ("[:>:]]", "M")):
            if self.peek(word):
                self.at += len(word)
                return self.boundary(constraint)
        negated = self.peek("^")
        self.at += negated
        members: list[tuple[int, int]] = []
        first = True
        while first or not self.peek("]"):
            if self.at >= len(self.source):
                raise invalid("brackets [] not balanced")
            members += self.bracket_item()
            first = False
            if len(members) > PARTS_MAX:
                members = list(letters.union(members))
                if len(members) > PARTS_MAX // 2:
                    raise invalid("regular expression is too complex")
            yield_point()
        self.at += 1
        if not negated:
            return Node(letters.bracketed(letters.union(members)), 1, 1)
        return Node(_negated_bracket(letters.union(members if self.flags.dot_newline else [*members, _NEWLINE])), 1, 1)

    def bracket_item(self) -> Ranges:
        named = self.bracket_class()
        if named is not None:
            if self.peek("-") and not self.peek("-]"):
                raise invalid("invalid character range")
            return named
        low = self.bracket_character()
        if not self.peek("-") or self.peek("-]"):
            return self.runs_of(_cases(low, self.alphabet) if self.flags.ignore_case else {ord(low)})
        self.at += 1
        if self.bracket_class() is not None or (high := self.bracket_character()) < low:
            raise invalid("invalid character range")
        others = self.runs_of(_other_cases(ord(low), ord(high), self.alphabet)) if self.flags.ignore_case else ()
        return self.alphabet.run(ord(low), ord(high)) + others

    def runs_of(self, codes: Iterable[int]) -> Ranges:
        runs = letters.union((code, code) for code in codes)
        return tuple(run for low, high in runs for run in self.alphabet.run(low, high))

    def bracket_class(self) -> Ranges | None:
        """Parse a character class at the current position. Returns None if there is none."""
        if self.peek("\\") and (letter := self.source[self.at + 1 : self.at + 2]) in _SHORTHANDS:
            self.at += 2
            members = self.alphabet.members_of(_SHORTHANDS[letter])
            return letters.complement(members) if letter.isupper() else members
        if not self.peek("[:"):
            return None
        end = self.source.find(":]", self.at)
        if end == -1:
            raise invalid("brackets [] not balanced")
        name = self.source[self.at + 2 : end]
        if name not in letters.CLASSES:
            raise invalid("invalid character class")
        self.at = end + 2
        return self.alphabet.members_of("alpha" if self.flags.ignore_case and name in ("upper", "lower") else name)

    def bracket_character(self) -> str:
        if self.at >= len(self.source):
            raise invalid("brackets [] not balanced")
        for opening, closing in (("[.", ".]"), ("[=", "=]")):
            if self.peek(opening):
                end = self.source.find(closing, self.at + 2)
                if end - self.at != 3:
                    raise unsupported("a collating element in a regular expression")
                self.at = end + 2
                return self.source[end - 1]
        char = self.source[self.at]
        self.at += 1
        return self.character_escape() if char == "\\" else char


def _negated_bracket(members: Ranges) -> str:
    """Return a negated bracket expression for a set, which `re` compiles faster than an explicit complement."""
    inside = letters.bracketed(members)[1:]
    return "[" + (inside[1:] if inside.startswith("^") else f"^{inside}")


def _cases(char: str, alphabet: Alphabet) -> set[int]:
    """The code points that a character matches ignoring case. Title case does not match itself, as in PostgreSQL."""
    return {ord(alphabet.lower(char)), ord(alphabet.upper(char))}


def _other_cases(low: int, high: int, alphabet: Alphabet) -> Iterator[int]:
    """Yield the case variants of a range's characters that lie outside the range."""
    if high - low < ROWS:
        cases = (code for member in range(low, high + 1) for code in _cases(chr(member), alphabet))
        return (code for code in cases if not low <= code <= high)
    return (other for code, other in alphabet.case_pairs() if low <= code <= high and not low <= other <= high)


@lru_cache(maxsize=4096)
def _character(char: str, alphabet: Alphabet, ignore_case: bool) -> str:
    """The expression for one character."""
    codes = _cases(char, alphabet) if ignore_case else {ord(char)}
    members = letters.union(run for code in codes for run in alphabet.run(code, code))
    if len(codes) == 1 and not "\ud800" <= char <= "\udfff":
        return letters.spelled(members[0][0])
    return letters.bracketed(members)


def _sequence(parts: list[Node]) -> Node:
    if len(parts) == 1:
        return parts[0]
    longest: int | None = 0
    for part in parts:
        longest = None if longest is None or part.longest is None else longest + part.longest
    literals = [part.literal for part in parts]
    return Node(
        "".join(part.text for part in parts),
        sum(part.shortest for part in parts),
        longest,
        greedy=next((part.greedy for part in parts if part.greedy is not None), None),
        literal=None if None in literals else "".join(filter(None, literals)),
        capturing=any(part.capturing for part in parts),
        mixed=any(part.mixed for part in parts),
        competing=any(part.competing for part in parts),
        constraint=any(part.constraint for part in parts),
        ends_text=bool(parts) and parts[-1].ends_text,
        first=parts[0].first if parts else None,
        choices=sum(part.choices for part in parts),
        branches=(tuple(item for part in parts for item in part.branches[0]),),
    )


def _alternatives(branches: list[Node]) -> Node:
    parts = tuple(branch.branches[0] for branch in each(branches))
    literal = all(branch.literal is not None for branch in each(branches))
    if literal:
        # PostgreSQL prefers the longest alternative. For literals, sorting by length has the same effect.
        branches = Pile(in_order(branches, lambda branch: -branch.shortest))
    longest: int | None = 0
    for branch in each(branches):
        longest = None if longest is None or branch.longest is None else max(longest, branch.longest)
    fixed = len({(branch.shortest, branch.longest) for branch in each(branches)}) == 1 and branches[0].fixed
    inner_captures = any(branch.capturing for branch in each(branches))
    first_chars = {branch.first for branch in each(branches)}
    exclusive = None not in first_chars and len(first_chars) == len(branches)
    return Node(
        "|".join(branch.text for branch in each(branches)),
        min(branch.shortest for branch in each(branches)),
        longest,
        greedy=None if fixed else True,
        capturing=inner_captures,
        mixed=any(branch.mixed or branch.greedy is False for branch in each(branches)),
        competing=not (exclusive or literal or (fixed and not inner_captures))
        or any(branch.competing for branch in each(branches)),
        constraint=any(branch.constraint for branch in each(branches)),
        ends_text=all(branch.ends_text for branch in each(branches)),
        choices=sum(branch.choices for branch in each(branches)) + (not exclusive),
        branches=parts,
    )


class Parsed(NamedTuple):
    """A parsed expression, and the preprocessing that a text needs before it is matched."""

    root: Node
    groups: int
    lazy: bool
    """Whether any quantifier is non-greedy."""
    alphabet: Alphabet
    lowers: bool
    """Whether texts are lower-cased before matching, so that backreferences ignore case."""


def parse_regex(source: str, options: str = "", alphabet: Alphabet | None = None) -> Parsed:
    """Parse an expression with options (i, n, s ..., but not g). By default, the best alphabet is chosen.

    Raises: 2201B, 22023 for an invalid option, 0A000.
    """
    flags = Flags()
    flags.apply(options)
    if source.startswith(UNDER_C):
        source, alphabet = source[1:], ASCII
    body = source if flags.quote else _strip_prefixes(source, flags)
    if flags.quote:
        cases = alphabet or NATURAL
        text = sliced.changed(body, lambda piece: "".join([_character(c, cases, flags.ignore_case) for c in piece]))
        return Parsed(Node(text, len(body), len(body), branches=((),)), 0, False, NATURAL, False)
    if flags.expanded or "(?#" in body:
        body = without_comments(body, expanded=flags.expanded)
    parser = _Parser(body, flags, alphabet or (by_class() if _USES_LETTER_CLASSES.search(body) else NATURAL))
    root = parser.expression(nested=False)
    return Parsed(root, parser.groups, parser.lazy, parser.alphabet, parser.refers_back and flags.ignore_case)


def _strip_prefixes(source: str, flags: Flags) -> str:
    """Strip the director (***:) and embedded options from an expression, and apply them to `flags`."""
    if source.startswith("***="):
        flags.quote = True
        return source[4:]
    body = source.removeprefix("***:")
    embedded = re.match(r"\(\?([a-z]+)\)", body)
    if embedded is None:
        return body
    try:
        flags.apply(embedded[1])
    except QueryError as error:
        if error.sqlstate == "22023":
            raise invalid("invalid embedded option") from None
        raise
    return body[embedded.end() :]
