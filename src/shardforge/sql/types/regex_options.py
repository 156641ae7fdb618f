"""Parses regular expression options, given as letters in the flags argument or in a leading (?...).

Source: PostgreSQL 15, table 9.24.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from shardforge.encoding.letters import WIDE_BLANKS
from shardforge.errors import QueryError, unsupported
from shardforge.scheduler.yielding import each

_COMMENT = r"(\\.|\[\^?\]?(?:\[:.*?:\]|\[\..*?\.\]|\[=.*?=\]|\\.|[^\]])*+\])|\(\?#[^)]*\)"
"""Matches a comment, an escape or a bracket expression.

Group 1 captures the last two, so that text inside them is not mistaken for a comment.
"""
_COMMENTS = re.compile(_COMMENT, re.DOTALL)
_LAYOUT = re.compile(rf"{_COMMENT}|#[^\n]*|[{WIDE_BLANKS}]", re.DOTALL)


def without_comments(pattern: str, *, expanded: bool) -> str:
    """Strip the comments from an expression and, if it uses expanded syntax, the white space too."""
    return (_LAYOUT if expanded else _COMMENTS).sub(lambda found: found[1] or "", pattern)


@dataclass(slots=True)
class Flags:
    """The options that the flags argument or a leading (?...) can set."""

    ignore_case: bool = False
    dot_newline: bool = True
    line_anchors: bool = False
    quote: bool = False
    expanded: bool = False

    def apply(self, letters: str) -> None:
        """Apply option letters. Raises: 22023 for an invalid letter, 0A000 for an unsupported one."""
        for letter in each(letters):
            match letter:
                case "i":
                    self.ignore_case = True
                case "c":
                    self.ignore_case = False
                case "s":
                    self.dot_newline, self.line_anchors = True, False
                case "n" | "m":
                    self.dot_newline, self.line_anchors = False, True
                case "p":
                    self.dot_newline, self.line_anchors = False, False
                case "w":
                    self.dot_newline, self.line_anchors = True, True
                case "q":
                    self.quote = True
                case "x":
                    self.expanded = True
                case "t":
                    self.expanded = False
                case "b" | "e":
                    raise unsupported(f'regular expression option "{letter}"')
                case _:
                    raise QueryError(f'invalid regular expression option: "{letter}"', "22023")


def xquery_options(flags: str) -> str:
    """Convert the XQuery flags of jsonpath's LIKE_REGEX to option letters."""
    lines = ("w" if "m" in flags else "s") if "s" in flags else ("n" if "m" in flags else "p")
    return lines + "".join(flag for flag in "iq" if flag in flags)
