"""Detects date/time literals such as 'now' or '[today,)', whose value depends on the transaction's time."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Any, Final

from shardforge.encoding.storedtypes import RECORD_OIDS, element_of, range_of, subtype_of
from shardforge.sql.types import oids

DATETIMES: Final = frozenset({oids.DATE, oids.TIME, oids.TIMETZ, oids.TIMESTAMP, oids.TIMESTAMPTZ})
_WORD: Final = re.compile("(?<![a-z])(?:now|today|tomorrow|yesterday)(?![a-z])", re.IGNORECASE)


@lru_cache(maxsize=4096)
def may_name_now(type_oid: int) -> bool:
    """Whether a value of the type can contain a date or a time. Any row type can."""
    inner = element_of(type_oid) or range_of(type_oid) or subtype_of(type_oid)
    return may_name_now(inner) if inner else type_oid in DATETIMES or type_oid in RECORD_OIDS


def depends_on_now(type_oid: int, text: Any) -> bool:
    """Whether a literal may depend on the current time, so that every statement must parse it again."""
    return may_name_now(type_oid) and isinstance(text, str) and _WORD.search(text) is not None
