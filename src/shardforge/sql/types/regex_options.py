"""The options of a regular expression: the letters of its flags argument, or of (?...) at its start.

Source: PostgreSQL 15, table 9.24.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from shardforge.encoding.letters import WIDE_BLANKS
from shardforge.errors import QueryError, unsupported
from shardforge.scheduler.yielding import each

_COMMENT = r"(\\.|\[\^?\]?(?:\[:.*?:\]|\[\..*?\.\]|\[=.*?=\]|\\.|[^\]])*+\])|\(\?#[^)]*\)"
"""Matches a comment. The group captures text that only looks like one, in an escape or in brackets."""
_COMMENTS = re.compile(_COMMENT, re.DOTALL)
_LAYOUT = re.compile(rf"{_COMMENT}|#[^\n]*|[{WIDE_BLANKS}]", re.DOTALL)


def without_comments(pattern: str, *, expanded: bool) -> str:
    """An expression without its comments; an expanded one also without the white space between its parts."""
    return (_LAYOUT if expanded else _COMMENTS).sub(lambda found: found[1] or "", pattern)


@dataclass(slots=True)
class Flags:
    """Options, as the flags argument or (?...) at the start give them."""

    ignore_case: bool = False
    dot_newline: bool = True
    line_anchors: bool = False
    quote: bool = False
    expanded: bool = False

    def apply(self, letters: str) -> None:
        """Take option letters; 22023 for one that is none, 0A000 for one without a counterpart."""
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
    """The option letters for the flags of jsonpath's LIKE_REGEX, which are XQuery's."""
    lines = ("w" if "m" in flags else "s") if "s" in flags else ("n" if "m" in flags else "p")
    return lines + "".join(flag for flag in "iq" if flag in flags)
