r"""Rewrites SQL for sessions with standard_conforming_strings off, where a backslash escapes in every string.

SELECT 'it\'s', 'a', "b\"  ->  SELECT E'it\'s', 'a', "b\"
"""

from __future__ import annotations

from shardforge.errors import QueryError
from shardforge.sql.parse.lexemes import lexemes


def with_escapes(text: str) -> str:
    """Rewrite strings that contain backslashes as E'' strings. Raises: 0A000 for a U&'' string."""
    if "\\" not in text and "&'" not in text:
        return text
    pieces: list[str] = []
    done = 0
    for kind, start, end, _ in lexemes(text, backslashes_escape=True):
        if kind == "string" and text[start] in "uU":
            raise QueryError(
                "unsafe use of string constant with Unicode escapes",
                "0A000",
                detail="String constants with Unicode escapes cannot be used when standard_conforming_strings is off.",
                position=start + 1,
            )
        if kind == "string" and text[start] in "'nN" and text.find("\\", start, end) >= 0:
            before = text[start - 1 : start]
            mark = "NCHAR E" if text[start] != "'" else " E" if before.isalnum() or before in ("_", "$") else "E"
            pieces += [text[done:start], mark]
            done = text.index("'", start)
    return "".join([*pieces, text[done:]])
