"""Parses Ispell and Hunspell affix files, and the flags that their word lists use.

Source: PostgreSQL 15, section 12.6.5 of the manual; the manual pages ispell(5) and hunspell(5).
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from shardforge.encoding.letters import lower
from shardforge.errors import QueryError, abridged
from shardforge.scheduler.yielding import yield_point

# The roles of a word or an affix in compound words.
FIRST: Final = 1
MIDDLE: Final = 2
LAST: Final = 4
ANYWHERE: Final = FIRST | MIDDLE | LAST
NEVER_ALONE: Final = 8
PERMITTED: Final = 16
FORBIDDEN: Final = 32

_ROLES: Final = {
    "COMPOUNDFLAG": ANYWHERE,
    "COMPOUNDBEGIN": FIRST,
    "COMPOUNDMIDDLE": MIDDLE,
    "COMPOUNDLAST": LAST,
    "COMPOUNDEND": LAST,
    "ONLYINCOMPOUND": NEVER_ALONE,
    "COMPOUNDPERMITFLAG": PERMITTED,
    "COMPOUNDFORBIDFLAG": FORBIDDEN,
}
_LINE: Final = re.compile(r"[^\r\n]+")
_NUMBER: Final = re.compile("[0-9]{1,5}")
_HUNSPELL_DIRECTIVE: Final = re.compile(r"PFX|SFX|COMPOUNDFLAG|COMPOUNDMIN|FLAG\s+\w\w")
_ISPELL_FLAG: Final = re.compile(r"flag\s*([*~]?)\\?(\S)", re.IGNORECASE)


class Affix(NamedTuple):
    """An affix rule: `added` replaces `removed` at one end of stems that have `flag` and match `condition`."""

    is_suffix: bool
    flag: str
    combines: bool
    """Whether it can be combined with an affix at the other end (cross product)."""
    removed: str
    added: str
    condition: re.Pattern[str]
    roles: int


def lines_in(text: str) -> Iterator[str]:
    """Iterate over the non-empty lines, with a yield point for each."""
    for line in _LINE.finditer(text):
        yield_point()
        yield line[0]


def _invalid(what: str, text: str) -> QueryError:
    return QueryError(f'invalid affix {what} "{abridged(text)}"', "F0000")


class AffixFile:
    """The parsed rules of an affix file in either format. Raises: F0000, 2201B."""

    def __init__(self, text: str) -> None:
        self.affixes: list[Affix] = []
        self.roles: dict[str, int] = {}
        """Maps each flag to the compound role that it grants."""
        self._flag_format = "default"
        self._aliases: list[str] = []
        if any(map(_HUNSPELL_DIRECTIVE.match, lines_in(text))):
            self._read_hunspell(text)
        else:
            self._read_ispell(text)

    def flags(self, text: str) -> frozenset[str]:
        """Parse the flags that follow the slash of a word or affix. Raises: F0000."""
        if text and self._aliases:
            if not _NUMBER.fullmatch(text) or int(text) >= len(self._aliases):
                raise _invalid("alias", text)
            text = self._aliases[int(text)]
        if text and self._flag_format == "num":
            if not all(map(_NUMBER.fullmatch, numbers := text.rstrip(",").split(","))):
                raise _invalid("flag", text)
            return frozenset(str(int(number)) for number in numbers)
        width = 2 if self._flag_format == "long" else 1
        if len(text) % width:
            raise _invalid("flag", text)
        return frozenset(text[at : at + width] for at in range(0, len(text), width))

    def roles_of(self, flags: frozenset[str]) -> int:
        """Return the union of the roles that the flags grant."""
        found = 0
        for flag in self.roles.keys() & flags:
            found |= self.roles[flag]
        return found

    def _add(self, group: tuple[bool, str, bool], removed: str, added: str, condition: str, roles: int) -> None:
        condition = "" if condition == "." else lower(condition)
        try:
            pattern = re.compile(f"{condition}$" if group[0] else f"^{condition}")
        except (re.error, OverflowError) as failure:
            raise QueryError(f"invalid regular expression: {failure}", "2201B") from None
        if roles & (NEVER_ALONE | PERMITTED) and not roles & ANYWHERE:
            roles |= ANYWHERE
        self.affixes.append(Affix(*group, lower(removed), lower(added), pattern, roles))

    def _read_hunspell(self, text: str) -> None:
        for fields in map(str.split, lines_in(text)):
            if len(fields) > 1:
                self._declare(fields[0], fields[1])
        combines = False
        for fields in map(str.split, lines_in(text)):
            if len(fields) < 4 or fields[0] not in ("PFX", "SFX"):
                continue
            kind, flag, removed, added = fields[:4]
            if len(fields) == 4:  # the header line of a flag's rules
                combines = removed.upper() == "Y"
            elif flag.isascii():
                added, _, flags = added.partition("/")
                removed, added = ("" if part == "0" else part for part in (removed, added))
                self._add((kind == "SFX", flag, combines), removed, added, fields[4], self.roles_of(self.flags(flags)))

    def _declare(self, name: str, value: str) -> None:
        if name in _ROLES:
            self.roles[value] = _ROLES[name]
        elif name == "AF":  # the first AF line holds the count, and aliases are numbered from 1
            self._aliases.append(value if self._aliases else "")
        elif name == "FLAG":
            if value not in ("default", "long", "num"):
                raise QueryError('Ispell dictionary supports only "default", "long", and "num" flag values', "F0000")
            self._flag_format = value

    def _read_ispell(self, text: str) -> None:
        section = mark = flag = ""
        for line in lines_in(text):
            fields = line.partition("#")[0].split()
            first = fields[0].lower() if fields else ""
            if first == "compoundwords" and len(fields) > 2:
                self.roles[fields[2]] = ANYWHERE
            elif first in ("prefixes", "suffixes"):
                section = first
            elif heading := _ISPELL_FLAG.match(line):
                mark, flag = heading.groups()
            elif section and ">" in (rule := "".join(fields)):
                condition, _, change = rule.partition(">")
                removed, _, added = change[1:].partition(",") if change.startswith("-") else ("", "", change)
                group = section == "suffixes", flag, mark == "*"
                self._add(group, removed, added.strip("-"), condition, NEVER_ALONE if mark == "~" else 0)
