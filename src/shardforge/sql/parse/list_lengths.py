"""Gives the lists of IN and ANY in a template one of a few lengths, so that longer and shorter ones share a plan.

    id IN (4, 7, 9, 12, 20)  ->  id IN (4, 7, 9, 12, 20, 20, 20, 20)

The last value is repeated up to a power of two, which changes no answer. PURE.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from shardforge.sql.parse.constants import Value

_LIST: Final = re.compile(
    r"""
    (?: [\w")\]] \s++ in \s*+ \( | [=>] \s*+ (?:any|all) \s*+ \( \s*+ array \s*+ \[ ) \s*+
    (?P<item> \0. (?:::\w++)? ) (?P<next> ,\s*+ (?P=item) ) (?P=next)+
    (?= \s*+ \) | \s*+ \] (?:::\w++\[\])? \s*+ \) )
    """,
    re.VERBOSE | re.IGNORECASE | re.ASCII,
)


def padded(template: str, values: tuple[Value, ...]) -> tuple[str, tuple[Value, ...]]:
    """The template and the values of an equivalent statement, whose lists have the usual lengths."""
    found = _padding(template) if len(values) > 2 else None
    return (template, values) if found is None else (found[0], tuple([values[index] for index in found[1]]))


@lru_cache(maxsize=1024)
def _padding(template: str) -> tuple[str, list[int]] | None:
    """The longer template, and the number of the value for each of its literals."""
    pieces: list[str] = []
    indexes: list[int] = []
    done = literals = 0
    for found in _LIST.finditer(template):
        length = found[0].count("\0")
        missing = (1 << (length - 1).bit_length()) - length
        line = template[template.rfind("\n", 0, found.start()) + 1 : found.start()]
        if missing and "--" not in line:  # the word IN may stand in a comment
            before, literals = literals, literals + template.count("\0", done, found.end())
            indexes += [*range(before, literals), *[literals - 1] * missing]
            pieces += [template[done : found.end()], found["next"] * missing]
            done = found.end()
    if not pieces:
        return None
    return "".join([*pieces, template[done:]]), [*indexes, *range(literals, template.count("\0"))]
