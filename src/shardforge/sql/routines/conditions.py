"""Maps PL/pgSQL condition names, such as unique_violation, to SQLSTATEs.

Source: PostgreSQL 15, src/backend/utils/errcodes.txt.
"""

from __future__ import annotations

import re
from functools import cache
from importlib.resources import files
from typing import Final

from shardforge.errors import QueryError

_SQLSTATE: Final = re.compile("[0-9A-Z]{5}")


@cache
def _states() -> dict[str, tuple[str, ...]]:
    found: dict[str, tuple[str, ...]] = {}
    for line in files(__package__).joinpath("conditions.tsv").read_text("utf-8").splitlines():
        name, state = line.split("\t")
        found[name] = (*found.get(name, ()), state)
    return found


def standard_states() -> frozenset[str]:
    """The SQLSTATEs that have names."""
    return frozenset(state for states in _states().values() for state in states)


def states_of(name: str) -> tuple[str, ...]:
    """The SQLSTATEs of a condition name. Raises: 42704."""
    states = _states().get(name)
    if states is None:
        raise QueryError(f'unrecognized exception condition "{name}"', "42704")
    return states


def checked_state(text: str) -> str:
    """Validate a SQLSTATE literal. Raises: 42601."""
    if not _SQLSTATE.fullmatch(text):
        raise QueryError("invalid SQLSTATE code", "42601")
    return text


def matches(state: str, states: frozenset[str]) -> bool:
    """Whether `state` matches one of `states`. A state that ends in 000 matches its whole class."""
    return state in states or f"{state[:2]}000" in states
