"""Redacts secrets from statement text in the audit log. PURE.

Unlike the other logs, the audit log never truncates long text, because a user could hide the relevant part beyond the
cutoff.
"""

from __future__ import annotations

import re
from typing import Final

from shardforge.sql.parse.lexemes import constants_and_comments

SEARCHED_MAX: Final = 20_000
"""Longer text is treated as secret without being searched, because the search would block the event loop."""

_SECRET: Final = re.compile(
    r"pass(?:w|phrase)|pwd|secret|token|credential|(?<!primary )(?<!foreign )key|scram-sha"
    r"|crypt|hmac|digest|pgp_|armor|subscription|conninfo|dblink|://|u&"  # U&"..." can spell any of these
)
_EXECUTE: Final = re.compile(r"\bexecute\b", re.IGNORECASE)
_NAME: Final = r'(?:(?:u&)?(?:"[^"]*+")++|\w[\w$]*+)'
_SETTING: Final = re.compile(
    rf"""(\bset\b[\w\s."]{{1,200}}?(?:=|\bto\b)\s*+){_NAME}(?:\s*+,\s*+{_NAME})*""", re.IGNORECASE
)


def may_be_secret(text: str) -> bool:
    """Whether a statement or value may contain a password, a key or a connection string."""
    return len(text) > SEARCHED_MAX or _SECRET.search(text.lower()) is not None


def shown_text(text: str, *, with_values: bool, is_command: bool) -> str:
    """Return the statement text to log. Constants and comments are removed unless `with_values` is set."""
    if with_values and not _EXECUTE.search(text):  # the text of an EXECUTE does not reveal what its values are for
        return text.strip()
    pieces, done = [], 0
    for kind, start, end, _ in constants_and_comments(text):
        pieces += [text[done:start], " " if kind == "comment" else "?"]
        done = end
    bare = "".join([*pieces, text[done:]]).strip()
    return _SETTING.sub(_without_secret_value, bare) if is_command else bare


def _without_secret_value(setting: re.Match[str]) -> str:
    """Redact the value of a sensitive SET, which can be written as an identifier instead of a constant."""
    return f"{setting[1]}?" if may_be_secret(setting[0]) else setting[0]
