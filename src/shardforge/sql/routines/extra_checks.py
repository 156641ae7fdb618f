"""Implements the checks that `plpgsql.extra_errors` and `plpgsql.extra_warnings` enable.

Source: PostgreSQL 15, section 43.12.2.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.bind.environment import BindSettings

CHECKS: Final = ("shadowed_variables", "too_many_rows", "strict_multi_assignment")
type Notice = Callable[[str, str, str], None]
"""Takes a severity, a SQLSTATE and a message."""


@lru_cache(maxsize=16)
def checks_in(value: str) -> tuple[str, ...]:
    """Parse a value of these settings into check names. Raises: ValueError."""
    names = tuple(name.strip() for name in value.lower().split(","))
    if names in (("all",), ("none",), ("",)):
        return CHECKS if names == ("all",) else ()
    if not set(names) <= set(CHECKS):
        raise ValueError(value)
    return names


def is_on(settings: BindSettings, check: str) -> bool:
    """Whether a check is enabled, as an error or as a warning."""
    errors, warnings = settings.get("plpgsql.extra_errors"), settings.get("plpgsql.extra_warnings")
    return check in checks_in(errors) or check in checks_in(warnings)


def extra_check(settings: BindSettings, notice: Notice, check: str, finding: QueryError) -> None:
    """Raise a check's finding, report it as a warning, or ignore it, depending on the settings."""
    if check in checks_in(settings.get("plpgsql.extra_errors")):
        raise finding
    if check in checks_in(settings.get("plpgsql.extra_warnings")):
        notice("WARNING", finding.sqlstate, finding.message)
