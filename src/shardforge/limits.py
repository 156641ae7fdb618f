"""Declares *limits*: sizes, counts and intervals that must not affect results.

Tests shrink them, so that small data exercises the code paths meant for large data.

    KEYS_A_CALL: Final = limits.declare(__name__, "KEYS_A_CALL", 1_000, small=3)

A value is fixed when its module is imported, so it costs no more than any constant. An environment variable, which
worker processes inherit, selects the limits to shrink. It is a comma-separated list in which the last match wins:

    7                       a seed, which shrinks a quarter or a half of the limits
    all                     every limit
    txn.scan                the limits of a package or module, or a single one: `txn.scan.CHUNK_MAX`
    -txn.scan               excludes these

Any limit can be shrunk independently of the others, so a constant that depends on a limit must be computed from it. A
number that is needed to decode stored data must not be a limit.
"""

from __future__ import annotations

import os
from random import Random
from typing import Final

VARIABLE: Final = "TEST_SHARDFORGE_LIMITS"
"""The environment variable that selects the limits to shrink.

Its name does not start with `SHARDFORGE_`, because every release treats such a variable as a configuration key.
"""
CHOICE: Final = os.environ.get(VARIABLE, "")

_shrunk: Final[dict[str, float]] = {}


def declare[Number: (int, float)](
    module: str, name: str, usual: Number, *, small: Number, by_name_only: bool = False
) -> Number:
    """Declare a limit, and return the value that it has in this process.

    `by_name_only` is for a limit that changes which nodes a cluster has, and so would invalidate the setup of unrelated
    tests. Only its full name shrinks it.
    """
    full_name = f"{module.removeprefix('shardforge.')}.{name}"
    if not CHOICE or not is_small(full_name, CHOICE) or (by_name_only and full_name not in CHOICE.split(",")):
        return usual
    _shrunk[full_name] = small
    return small


def is_small(name: str, choice: str) -> bool:
    """Whether `choice` shrinks a limit. For a seed, the result is independent of other limits and of import order."""
    for term in reversed(choice.split(",")):
        if term.isdecimal():
            return Random(f"{term} {name}").random() < Random(term).choice((0.25, 0.5))
        if term == "all" or f"{name}.".startswith(f"{term.removeprefix('-')}."):
            return not term.startswith("-")
    return False


def command(line: str) -> str:
    """Prefix a shell command so that it runs with this process's limits."""
    return f"{VARIABLE}={CHOICE} {line}" if CHOICE else line


def report() -> str:
    """Describe the choice and the shrunk limits of the loaded modules. Returns "" if there is no choice."""
    values = " ".join(f"{name}={value}" for name, value in sorted(_shrunk.items()))
    return command(f"has shrunk these limits: {values or 'none'}") if CHOICE else ""
