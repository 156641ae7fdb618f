"""Sizes, counts and periods that must change no answer. Tests shrink them, so that small data takes the code of large.

    KEYS_A_CALL: Final = limits.declare(__name__, "KEYS_A_CALL", 1_000, small=3)

A value is fixed when its module is imported, so it costs as little as any constant. The choice comes from the
environment, which worker processes inherit. Its terms stand between commas, and the last one that applies wins:

    7                       a seed, which shrinks a quarter or a half of the limits
    all                     every limit
    txn.scan                the limits of a package or module, or a single one: `txn.scan.CHUNK_MAX`
    -txn.scan               not these

Any limit may be small while any other is not, so a constant that depends on a limit is computed from it.
A number that is needed to read stored bytes is no limit.
"""

from __future__ import annotations

import os
from random import Random
from typing import Final

VARIABLE: Final = "TEST_SHARDFORGE_LIMITS"
"""It does not begin with `SHARDFORGE_`, because every release takes such a variable for a key of its configuration."""
CHOICE: Final = os.environ.get(VARIABLE, "")

_shrunk: Final[dict[str, float]] = {}


def declare[Number: (int, float)](module: str, name: str, usual: Number, *, small: Number) -> Number:
    """Declare a limit, and return the value that it has in this process."""
    full_name = f"{module.removeprefix('shardforge.')}.{name}"
    if not CHOICE or not is_small(full_name, CHOICE):
        return usual
    _shrunk[full_name] = small
    return small


def is_small(name: str, choice: str) -> bool:
    """Whether a choice shrinks a limit. A seed's answer depends on no other limit, and on no order of imports."""
    for term in reversed(choice.split(",")):
        if term.isdecimal():
            return Random(f"{term} {name}").random() < Random(term).choice((0.25, 0.5))
        if term == "all" or f"{name}.".startswith(f"{term.removeprefix('-')}."):
            return not term.startswith("-")
    return False


def command(line: str) -> str:
    """A shell command, so that it runs with the limits of this process."""
    return f"{VARIABLE}={CHOICE} {line}" if CHOICE else line


def report() -> str:
    """The choice, and the small limits of the modules that are loaded. It is empty without a choice."""
    values = " ".join(f"{name}={value}" for name, value in sorted(_shrunk.items()))
    return command(f"has shrunk these limits: {values or 'none'}") if CHOICE else ""
