"""Finds where the statements of a script end, without parsing them. PURE.

libpg_query's splitters are unsuitable: one builds the tree of the whole script, and the other splits routine bodies.
Both need the whole text, and fail on the COPY data and backslash commands that a shell script has between statements.
"""

from __future__ import annotations

from typing import Final

from shardforge.sql.parse.lexemes import Lexeme, lexemes, opening_of, punctuation

_ROUTINES: Final = tuple(
    f"create {replace}{kind} " for replace in ("", "or replace ") for kind in ("function", "procedure")
)


class Splitter:
    """Scans one statement, whose text arrives at once or in whole lines. Any text is accepted, even invalid SQL.

    A semicolon ends the statement, unless it is inside parentheses, as in a rule's actions, or in a BEGIN ATOMIC body.
    """

    def __init__(self, *, backslashes_escape: bool = False) -> None:
        self._backslashes_escape = backslashes_escape
        self._head = ""
        """The first words, up to one that shows whether the statement creates a routine."""
        self._previous = ""
        self._parentheses = 0
        self._in_body = False
        self._opening = ""
        """A prefix that reopens the string, name or comment in which the last line ended, so no line is
        scanned twice.
        """

    @property
    def is_empty(self) -> bool:
        """Whether it has seen only blanks and closed comments."""
        return not self._head and not self._opening

    def find_stop(self, text: str, start: int = 0) -> int:
        """Return the offset of the final semicolon or of a backslash outside quotes, or else the text's length."""
        opening, self._opening = self._opening, ""
        if opening:
            return start - len(opening) + self.find_stop(opening + text[start:])
        while self._may_be_routine():
            found = next(lexemes(text, start, backslashes_escape=self._backslashes_escape), None)
            if found is None:
                return len(text)
            if self._stops_at(text, found):
                return found.start
            if found.kind != "comment" and found.is_closed:
                self._note_word(text[found.start : found.end].lower() if found.kind in ("word", "sign") else "?")
            start = found.end
        rest = punctuation(text, start, backslashes_escape=self._backslashes_escape)
        return next((found.start for found in rest if self._stops_at(text, found)), len(text))

    def _may_be_routine(self) -> bool:
        return any(head.startswith(self._head) for head in _ROUTINES)

    def _stops_at(self, text: str, found: Lexeme) -> bool:
        sign = text[found.start]
        if not found.is_closed:
            self._opening = opening_of(text, found)
        elif sign == "(":
            self._parentheses += 1
        elif sign == ")" and self._parentheses:
            self._parentheses -= 1
        return sign == "\\" or (sign == ";" and not self._parentheses and not self._in_body)

    def _note_word(self, word: str) -> None:
        """Track BEGIN ATOMIC bodies.

        A body's END appears where a statement could begin, and that of a CASE never does.
        """
        if self._head not in _ROUTINES:
            self._head += f"{word} "
        elif (self._previous, word) == ("begin", "atomic") and not self._parentheses and not self._in_body:
            self._in_body, word = True, ";"
        elif (self._previous, word) == (";", "end"):
            self._in_body = False
        self._previous = word


def split(text: str) -> list[tuple[int, int]]:
    """Return the start and end of each statement, with its semicolon. Empty statements are left out."""
    spans, start = [], 0
    while start < len(text):
        splitter = Splitter()
        stop = splitter.find_stop(text, start)
        if not splitter.is_empty or text.startswith("\\", stop):  # a backslash is a syntax error, which ends the script
            spans.append((start, min(stop + 1, len(text))))
        start = stop + 1
    return spans
