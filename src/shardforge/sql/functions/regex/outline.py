"""Simplifies a regular expression for the indexes, which need only the literal text that all its matches contain."""

from __future__ import annotations

import re
from typing import Final

_TOKEN: Final = re.compile(r"\((?:\?:|(?!\?))|\\[ -/:-@\[-`{-~dDsSwW]|\[\^?+[^\[\]\\]++\]|[^\\\[(]")
"""Matches the start of a plain group, a simple escape, a simple bracket expression, or any other character."""
_QUANTIFIER: Final = re.compile(r"(?:[*+?]|\{[0-9]+(?:,[0-9]*)?\})\??")
_LENGTH_MAX: Final = 1000


def without_groups(regex: str) -> str:
    """Return a regex that matches at least the same texts, and has no groups.

    A group with alternatives or a quantifier becomes `.*`, and any other its contents. So `^(?:ab(?:c|d))$`, which
    SIMILAR TO makes of `ab(c|d)`, becomes `^ab.*$`. A regex with any rarer syntax is returned unchanged.
    """
    if "(" not in regex or len(regex) > _LENGTH_MAX or regex.startswith("***"):
        return regex
    groups: list[list[str]] = [[]]
    at = 0
    while at < len(regex):
        token = _TOKEN.match(regex, at)
        if token is None:
            return regex
        at = token.end()
        if token[0].startswith("("):
            if regex.startswith(("*", "+", "?", "{"), at):
                return regex
            groups.append([])
        elif token[0] == "{":  # only a quantifier, because a literal brace could become one
            bound = _QUANTIFIER.match(regex, token.start())
            if bound is None:
                return regex
            groups[-1].append(bound[0])
            at = bound.end()
        elif token[0] != ")":
            groups[-1].append(token[0])
        elif len(groups) == 1:
            return regex
        else:
            contents, quantifier = groups.pop(), _QUANTIFIER.match(regex, at)
            groups[-1] += [".*"] if quantifier or "|" in contents else contents
            at = quantifier.end() if quantifier else at
    return "".join(groups[0]) if len(groups) == 1 else regex
