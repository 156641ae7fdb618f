"""The domains of information_schema. Every database has them; they are not stored and cannot be changed.

Source: PostgreSQL 15, chapter 37.2 of the manual.
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.sql.catalog.descriptors import DOMAIN_OIDS, Check, Domain
from shardforge.sql.types import oids

INFORMATION_SCHEMA: Final = 13000


def domain_oid(number: int) -> int:
    """Map a domain's PostgreSQL oid to its oid here. User-defined domains are numbered by the same formula."""
    return DOMAIN_OIDS.start + 2 * number


def _domain(number: int, name: str, type_oid: int, **fields: Any) -> Domain:
    return Domain(domain_oid(number), name, INFORMATION_SCHEMA, type_oid, **fields)


_NOT_NEGATIVE: Final = Check(13222, "cardinal_number_domain_check", "(VALUE >= 0)")
_YES_OR_NO: Final = Check(
    13235,
    "yes_or_no_check",
    "((VALUE)::text = ANY ((ARRAY['YES'::character varying, 'NO'::character varying])::text[]))",
)

INFORMATION_DOMAINS: Final = (
    _domain(13221, "cardinal_number", oids.INT4, checks=(_NOT_NEGATIVE,)),
    _domain(13224, "character_data", oids.VARCHAR, collation="C"),
    _domain(13226, "sql_identifier", oids.NAME),
    _domain(13232, "time_stamp", oids.TIMESTAMPTZ, typmod=2, default="CURRENT_TIMESTAMP(2)"),
    _domain(13234, "yes_or_no", oids.VARCHAR, typmod=7, collation="C", checks=(_YES_OR_NO,)),
)
