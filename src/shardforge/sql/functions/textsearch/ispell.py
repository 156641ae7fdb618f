"""Finds the stems of a word using a word list and affix rules, and splits compound words.

This implements the ispell dictionary template. Each affix rule that fits a word is undone, and the result is a stem if
the word list has it with the rule's flag. A *role* is a position in a compound (first, middle or last) in which a stem
or an affix is allowed.

Source: PostgreSQL 15, section 12.6.5 of the manual; src/backend/tsearch/spell.c for the order of the results.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterator
from functools import cache
from itertools import groupby
from typing import Final

from shardforge.encoding.letters import lower
from shardforge.scheduler.chunks import in_order
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.functions.textsearch.affix_files import (
    ANYWHERE,
    FIRST,
    FORBIDDEN,
    LAST,
    MIDDLE,
    NEVER_ALONE,
    Affix,
    AffixFile,
    lines_in,
)

type Reading = tuple[str, ...]
"""The stems that make up a word. Only a compound has several."""

_ENTRY: Final = re.compile(r"([^\s/]+)[^/]*/?([!-~]*)")
_WORD_MAX: Final = 256
_COMPOUND_MAX: Final = 100
_SPLITS_MAX: Final = 256
"""The number of possible splits can double with each letter, so only this many are tried."""


def _is_allowed(affix: Affix, role: int) -> bool:
    """Whether an affix is allowed on a word in the given compound role. Role 0 means a standalone word."""
    if not role:
        return not affix.roles & NEVER_ALONE
    is_outside = role == LAST and affix.is_suffix
    return not affix.roles & FORBIDDEN and (is_outside or bool(affix.roles & role))


class Spelling:
    """An Ispell dictionary for one language. Raises: F0000 or 2201B if its files are invalid."""

    def __init__(self, word_list: str, affixes: str) -> None:
        rules = AffixFile(affixes)
        self._words: dict[str, tuple[frozenset[str], int]] = {}
        """The flags of each stem, and its roles in compounds."""
        used: set[str] = set()

        @cache  # most words share their flags with many others
        def entry_of(text: str) -> tuple[frozenset[str], int]:
            used.update(flags := rules.flags(text))
            roles = rules.roles_of(flags)
            return flags, roles | ANYWHERE if roles & (NEVER_ALONE | ANYWHERE) == NEVER_ALONE else roles

        for line in filter(None, map(_ENTRY.match, lines_in(word_list))):
            word, entry = lower(line[1]), entry_of(line[2])
            if (known := self._words.get(word)) is not None:
                flags = known[0] | entry[0]
                roles = rules.roles_of(flags) & ANYWHERE or (known[1] | entry[1]) & ANYWHERE
                entry = flags, roles | known[1] & entry[1] & NEVER_ALONE
            self._words[word] = entry
        self._affixes: dict[tuple[bool, str], list[Affix]] = {}
        joints: set[tuple[bool, str]] = set()
        for affix in each(rules.affixes):
            self._affixes.setdefault((affix.is_suffix, affix.added), []).append(affix)
            if affix.roles & ANYWHERE and affix.added and affix.flag in used:
                joints.add((affix.is_suffix, affix.added))
        self._split_affixes: list[tuple[bool, str]] = []
        """The affixes at which a compound may be split, excluding those that end with another such affix."""
        for is_suffix, text in sorted(joints, key=lambda one: (one[0], one[1][::-1] if one[0] else one[1])):
            if not any(kind == is_suffix and text.endswith(last) for kind, last in self._split_affixes[-1:]):
                self._split_affixes.append((is_suffix, text))
        self._sorted_stems: list[str] = list(in_order(self._words)) if rules.roles else []

    def readings(self, word: str) -> tuple[Reading, ...]:
        """Return every decomposition of a lower-case word into stems. Empty if the word is unknown."""
        found: list[Reading] = [(stem,) for stem in self._stems(word, 0)] if len(word) <= _WORD_MAX else []
        if self._sorted_stems and len(word) <= _COMPOUND_MAX:
            for *parts, rest in self._splits(word, 0, -1, {}):
                found += [(*parts, stem) for stem in self._stems(rest, LAST)] if parts else ()
        return tuple(found)

    def _has(self, stem: str, flag: str, role: int) -> bool:
        known = self._words.get(stem)
        if known is None or (flag and flag not in known[0]):
            return False
        return bool(known[1] & role) if role else not known[1] & NEVER_ALONE

    def _undone(self, word: str, role: int, *, is_suffix: bool) -> Iterator[tuple[str, Affix]]:
        """Yield each possible affix at one end, shortest first, with the word that results from removing it."""
        yield_point()
        for size in range(len(word) + 1):
            cut = len(word) - size if is_suffix else size
            for affix in each(self._affixes.get((is_suffix, word[cut:] if is_suffix else word[:cut]), ())):
                stem = word[:cut] + affix.removed if is_suffix else affix.removed + word[cut:]
                if _is_allowed(affix, role) and affix.condition.search(stem):
                    yield stem, affix

    def _stems(self, word: str, role: int) -> list[str]:
        guesses = [(word, ""), *((stem, prefix.flag) for stem, prefix in self._undone(word, role, is_suffix=False))]
        for shorter, suffix in self._undone(word, role, is_suffix=True):
            guesses.append((shorter, suffix.flag))
            for stem, prefix in self._undone(shorter, role, is_suffix=False):
                if len(stem) > len(suffix.removed):  # PostgreSQL requires no flag if both affixes combine
                    guesses.append((stem, "" if prefix.combines and suffix.combines else prefix.flag))
        return [stem for stem, _ in groupby(stem for stem, flag in guesses if self._has(stem, flag, role))]

    def _has_longer_stem(self, beginning: str) -> bool:
        """Whether some longer stem starts with `beginning`."""
        at = bisect_right(self._sorted_stems, beginning)
        return at < len(self._sorted_stems) and self._sorted_stems[at].startswith(beginning)

    def _split_positions(self, word: str, at: int, *, only_there: bool) -> Iterator[int]:
        """Yield the split positions that affixes allow: after a suffix, and before a prefix."""
        for is_suffix, text in self._split_affixes:
            found = word.find(text, at)
            if at + len(text) < len(word) and (found == at if only_there else found >= 0):
                yield found + len(text) if is_suffix else at

    def _splits(self, word: str, start: int, beyond: int, memo: dict[tuple[int, int], list[Reading]]) -> list[Reading]:
        """Return the ways to split `word[start:]` into stems followed by an unchecked remainder.

        The first stem must extend past the index `beyond`. The split with the shortest stems comes first. `memo`
        memoizes the results.
        """
        if (start, beyond) in memo:
            return memo[start, beyond]
        splits: list[Reading] = [(word[start:],)]
        cuts: set[int] = set()
        for at in range(max(start, beyond), len(word)):
            yield_point()
            has_longer, stem = self._has_longer_stem(word[start:at]), word[start : at + 1]
            for cut in self._split_positions(word, at, only_there=has_longer) if at > start else ():
                if cut not in cuts and (stems := self._stems(word[start:cut], MIDDLE)):
                    cuts.add(cut)
                    splits += [(*stems, *rest) for rest in self._splits(word, cut, cut, memo)]
            if not has_longer:
                break
            if beyond < at < len(word) - 1 and at + 1 not in cuts and self._has(stem, "", MIDDLE if start else FIRST):
                shortest, *others = [(stem, *rest) for rest in self._splits(word, at + 1, -1, memo)]
                splits = [shortest, *splits[1:], *self._splits(word, start, at, memo), *others]
                break
        return memo.setdefault((start, beyond), splits[:_SPLITS_MAX])
