"""The collations that exist from the beginning: byte order, and the order of a language by the library ICU.

A column keeps the name of such a collation. Of one that somebody has made it keeps a *reference*, with all that never
changes of it: `16500:d:de` is number 16500, deterministic, and has the order of German.
"""

from __future__ import annotations

import re
from functools import cache
from typing import Final

from shardforge.sql import pgdata
from shardforge.sql.functions.strings.collators import NONDETERMINISTIC

UTF8: Final = 6
"""The number of the encoding in pg_collation."""
BYTE_ORDER: Final = (
    # oid, name, provider, encoding, locale
    (100, "default", "d", -1, None),
    (950, "C", "c", -1, "C"),
    (951, "POSIX", "c", -1, "POSIX"),
    (12340, "ucs_basic", "c", UTF8, "C"),
    (12341, "C.utf8", "c", UTF8, "C.utf8"),
)
BYTE_ORDERS: Final = frozenset(name for _, name, *_ in BYTE_ORDER)
_FIRST_OF_ICU: Final = 12342
_SUFFIX: Final = "-x-icu"
_FIRST_OF_LIBC: Final = 7000
"""PostgreSQL 15 has no object with an oid from here to 9999."""
_LIBC_ENDINGS: Final = ("", ".utf8", ".UTF-8")
_OF_A_COUNTRY: Final = re.compile(r"([a-z]{2})(?:-[A-Z][a-z]{3})?-([A-Z]{2})")
_REFERENCE: Final = re.compile(r"(\d+):([dn]):(.*)")


@cache
def icu_collations() -> dict[str, tuple[int, str]]:
    """(oid, locale) of those that order by a language, by name."""
    return {locale + _SUFFIX: (oid, locale) for oid, locale in enumerate(pgdata.icu_locales(), _FIRST_OF_ICU)}


@cache
def libc_collations() -> dict[str, tuple[int, str]]:
    """(oid, ICU's locale) by the names that the C library has for languages: `de_DE`, `de_DE.utf8`, `de_DE.UTF-8`."""
    found = filter(None, map(_OF_A_COUNTRY.fullmatch, pgdata.icu_locales()))
    places = sorted({(match[1], match[2]) for match in found})
    names = [
        (f"{language}_{country}{ending}", f"{language}-{country}")
        for language, country in places
        for ending in _LIBC_ENDINGS
    ]
    return {name: (oid, locale) for oid, (name, locale) in enumerate(names, _FIRST_OF_LIBC)}


@cache
def _languages() -> dict[str, tuple[int, str]]:
    return icu_collations() | libc_collations()


@cache
def _oids() -> dict[str, int]:
    found = {name: oid for oid, name, *_ in BYTE_ORDER}
    return found | {name: oid for name, (oid, _) in _languages().items()}


@cache
def _of_types() -> dict[int, int]:
    return {row.oid: row.typcollation for row in (*pgdata.types(), *pgdata.extension_types())}


def exists(name: str) -> bool:
    """Whether there is a collation of that name."""
    return name in _oids()


def reference(oid: int, locale: str, *, deterministic: bool) -> str:
    """The reference to a collation that a column stores. `locale` is "" for byte order."""
    return f"{oid}:{'d' if deterministic else 'n'}:{locale}"


def own_oid(name: str) -> int:
    """The oid in a reference; 0 for a name."""
    found = _REFERENCE.fullmatch(name)
    return 0 if found is None else int(found[1])


def renumbered(name: str, oid: int) -> str:
    """A reference with another oid."""
    return f"{oid}{name[name.index(':') :]}"


def is_nondeterministic(name: str) -> bool:
    """Whether different texts may be equal: whether a collation is not deterministic."""
    return (locale_of(name) or "").startswith(NONDETERMINISTIC)


def locale_of(name: str) -> str | None:
    """The language whose order a collation has; None for byte order."""
    own = _REFERENCE.fullmatch(name)
    if own is not None:
        return (NONDETERMINISTIC + own[3] if own[2] == "n" else own[3]) or None
    if not name or name in BYTE_ORDERS:
        return None
    known = _languages().get(name)
    return None if known is None else known[1]


def collatable(type_oid: int) -> bool:
    """Whether values of the type have a collation."""
    return bool(_of_types().get(type_oid))


def collation_oid(name: str, type_oid: int) -> int:
    """The oid of a column's collation; that of its type for ''."""
    return own_oid(name) or _oids()[name] if name else _of_types().get(type_oid, 0)
