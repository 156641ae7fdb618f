"""Pads the repeated parts of a template to a power of two, so that batches of different sizes share a plan. PURE.

    CASE WHEN id = 4 THEN 'a' WHEN id = 7 THEN 'b' ... END
    (a, b) IN ((4, 1), (7, 2), ...)
    (a = 4 AND b = 1) OR (a = 7 AND b = 2) OR ...

A template is a statement's text with a placeholder for each literal (`constants`). A part is one WHEN arm, row or OR
branch. Padding repeats the last part with its values, which does not change the result.

The parts are found without parsing, yet the last part cannot be inside a comment or quotes. Placeholders occur only
outside those, the preceding part contains one, and a part consists only of names, literals and equalities.
"""

from __future__ import annotations

import re
from typing import Final

from shardforge.sql.parse.constants import Value

PARTS_MIN: Final = 16
"""Shorter runs are not padded, because they have few possible lengths."""

_WORD: Final = r'(?:\w++|"[^"\0]++")'
_NAME: Final = rf"{_WORD}(?:\.{_WORD})*"
_LITERAL: Final = r"\0.(?:::\w++)?"
_EQUALITY: Final = rf"{_NAME} \s*+ = \s*+ {_LITERAL}"
_CONDITION: Final = rf"(?: {_EQUALITY} | \( {_EQUALITY} (?: \s++ and \s++ {_EQUALITY} )* \) )"
_ARM: Final = rf"\s++ when \s++ (?: {_CONDITION} | {_LITERAL} ) \s++ then \s++ {_LITERAL}"
_ROW: Final = rf"\( {_LITERAL} (?: ,\s*+ {_LITERAL} )+ \)"
_FORMS: Final = (
    (rf"\b case (?: \s++ (?!when\b) {_NAME} )?", _ARM, r"\s++ (?:else|end) \b"),
    # If a line break followed IN, it could be the end of a comment, and the rows could be a function's arguments.
    (rf'[\w")] \s++ in \ *+ \( {_ROW}', rf",\s*+ {_ROW}", r"\)"),
    ("", rf"\s or \s++ {_CONDITION}", r"\) | \Z | \s++ (?:order|limit) \b"),
)
"""The patterns for each construct: (prefix, repeated part, terminator)."""
_REPEATED: Final = [
    # The terminator is optional here. Otherwise a run without one would be rescanned from each of its parts.
    re.compile(
        rf"{before} (?P<run> (?P<part> {part} ) (?-i: (?P=part)* ) ) (?P<end> (?= {end} ) )?",
        re.VERBOSE | re.IGNORECASE | re.ASCII,
    )
    for before, part, end in _FORMS
]


def with_padded_runs(template: str, values: tuple[Value, ...]) -> tuple[str, tuple[Value, ...]]:
    """Return the template and values of an equivalent statement in which each long run of parts is padded."""
    for pattern in _REPEATED if len(values) >= PARTS_MIN else ():
        template, values = _padded(pattern, template, values)
    return template, values


def _padded(pattern: re.Pattern[str], template: str, values: tuple[Value, ...]) -> tuple[str, tuple[Value, ...]]:
    pieces: list[str] = []
    padded_values: list[Value] = []
    done = taken = 0
    for found in pattern.finditer(template):
        part = found["part"]
        count = len(found["run"]) // len(part)
        if count < PARTS_MIN or found["end"] is None:
            continue
        missing = (1 << (count - 1).bit_length()) - count
        upto = taken + template.count("\0", done, found.end())
        padded_values += values[taken:upto] + values[upto - part.count("\0") : upto] * missing
        pieces += [template[done : found.end()], part * missing]
        done, taken = found.end(), upto
    return ("".join([*pieces, template[done:]]), (*padded_values, *values[taken:])) if pieces else (template, values)
