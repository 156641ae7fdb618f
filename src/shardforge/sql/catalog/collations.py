"""The collations that exist from the beginning: their names, and the order of each (`types.collation`).

A column keeps the name of such a collation. Of one that somebody has made it keeps a *reference*, with all that never
changes of it: `16500:d:de` is number 16500, deterministic, and has the order of German.
An `a` in place of the `d` also says that only ASCII has letters.
"""

from __future__ import annotations

import re
from functools import cache
from typing import Final

from shardforge.errors import QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.catalog.descriptors import DEFAULT_CTYPE, Database
from shardforge.sql.catalog.sharing.semantics import letters_of
from shardforge.sql.types import oids
from shardforge.sql.types.collation.orders import FOR_LIBC, NONDETERMINISTIC, is_deterministic
from shardforge.sql.types.collation.values import BYTEA_ARRAY, innermost, key_type
from shardforge.sql.types.collation.weights import WEIGHTS, served_locales

UTF8: Final = 6
"""The number of the encoding in pg_collation."""
BYTE_ORDER: Final = (
    # oid, name, provider, encoding, locale
    (100, "default", "d", -1, None),
    (950, "C", "c", -1, "C"),
    (951, "POSIX", "c", -1, "POSIX"),
    (811, "pg_c_utf8", "b", UTF8, "C.UTF-8"),
    (12340, "ucs_basic", "c", UTF8, "C"),
    (12341, "C.utf8", "c", UTF8, "C.utf8"),
)
BYTE_ORDERS: Final = frozenset(name for _, name, *_ in BYTE_ORDER)
_ASCII_CTYPES: Final = frozenset({"C", "POSIX", "ucs_basic"})
PROVIDERS: Final = {"libc": "c", "icu": "i", "builtin": "b"}
NEWER: Final = {963: 16, 811: 17}
"""The versions of PostgreSQL that have brought `unicode` and `pg_c_utf8`, by their oids."""
_LIBC_LOCALE: Final = re.compile(r"(\w+)(?:\.(?i:utf-?8))?")
_FIRST_OF_ICU: Final = 12342
_SUFFIX: Final = "-x-icu"
_FIRST_OF_LIBC: Final = 7000
"""PostgreSQL 15 has no object with an oid from here to 9999."""
_LIBC_ENDINGS: Final = ("", ".utf8", ".UTF-8")
_OF_A_COUNTRY: Final = re.compile(r"([a-z]{2})(?:-[A-Z][a-z]{3})?-([A-Z]{2})")
_REFERENCE: Final = re.compile(r"(\d+):([adn]):(.*)")


@cache
def icu_collations() -> dict[str, tuple[int, str]]:
    """(oid, locale) of those that order by a language, by name."""
    found = {locale + _SUFFIX: (oid, locale) for oid, locale in enumerate(pgdata.icu_locales(), _FIRST_OF_ICU)}
    return found | {"unicode": (963, "und")}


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


def reference(oid: int, order: str, *, deterministic: bool, ascii_letters: bool) -> str:
    """The reference to a collation that a column stores."""
    return f"{oid}:{'a' if ascii_letters else 'd' if deterministic else 'n'}:{order}"


def has_ascii_letters(name: str) -> bool:
    """Whether only ASCII has letters under a collation."""
    own = _REFERENCE.fullmatch(name)
    return name in _ASCII_CTYPES if own is None else own[2] == "a"


def own_oid(name: str) -> int:
    """The oid in a reference; 0 for a name."""
    found = _REFERENCE.fullmatch(name)
    return 0 if found is None else int(found[1])


def renumbered(name: str, oid: int) -> str:
    """A reference with another oid."""
    return f"{oid}{name[name.index(':') :]}"


def is_nondeterministic(name: str) -> bool:
    """Whether different texts may be equal: whether a collation is not deterministic."""
    return not is_deterministic(order_of(name))


def order_of(name: str, default: str = "") -> str:
    """The order of a collation. `default` is the database's."""
    if name in ("", "default"):
        return default
    own = _REFERENCE.fullmatch(name)
    if own is not None:
        return NONDETERMINISTIC + own[3] if own[2] == "n" else own[3]
    if name in BYTE_ORDERS:
        return ""
    return icu_collations()[name][1] if name in icu_collations() else libc_order(name) or ""


def former_order_of(name: str) -> str:
    """The order that a collation had up to release 0.3.0, where all locales of the C library had ICU's."""
    return libc_collations()[name][1] if name and name in libc_collations() else order_of(name)


def column_order(collation: str, type_oid: int, default: str) -> str:
    """The order in which keys hold a column; "" for rows, and under a nondeterministic collation."""
    if key_type(type_oid) not in (oids.BYTEA, BYTEA_ARRAY):
        return ""
    if not collation and innermost(type_oid) == oids.NAME:
        return ""
    order = order_of(collation, default) if collatable(type_oid) else default
    return order if is_deterministic(order) else ""


def libc_order(locale: str) -> str | None:
    """The order of a locale of the C library; None if there is no such locale for UTF-8."""
    parts = _LIBC_LOCALE.fullmatch(locale)
    name = "" if parts is None else parts[1]
    if name in ("C", "POSIX"):
        return ""
    if name in served_locales():
        return WEIGHTS
    return FOR_LIBC + libc_collations()[name][1] if name in libc_collations() else None


def builtin_locale(name: str) -> str:
    """The usual spelling of a locale of the builtin provider. All have byte order. Raises: 42809, 0A000."""
    if name == "PG_UNICODE_FAST":
        raise unsupported(f'locale "{name}"', hint="C.UTF-8 has the same order.")
    if name not in ("C", "C.UTF-8", "C.UTF8"):
        raise QueryError(f'invalid locale name "{name}" for builtin provider', "42809")
    return name.replace("UTF8", "UTF-8")


def locales_for_copy(database: Database) -> tuple[str, str]:
    """The LC_CTYPE and the provider's locale that a database passes on to its copies.

    Up to release 0.6.0, the locale C gave the letters of Unicode. A copy of its rows needs a locale that has these.
    """
    ctype, locale = database.ctype, database.locale
    requested = letters_of(ctype, database.provider, locale)
    if requested == database.letters:
        return ctype, locale
    is_builtin_c = database.provider == "b" and requested.ascii_collation
    return DEFAULT_CTYPE if requested.ascii_ctype else ctype, DEFAULT_CTYPE if is_builtin_c else locale


def check_extension(name: str, database: Database) -> None:
    """Raises: 0A000 for citext under ASCII's letters, because its keys always have the lower case of Unicode."""
    if name == "citext" and database.letters.ascii_collation:
        hint = (
            "Create the database with LC_CTYPE 'C.UTF-8' (builtin provider: BUILTIN_LOCALE), which has the same order."
        )
        raise unsupported('extension "citext" in a database with the letters of the locale C', hint=hint)


def collatable(type_oid: int) -> bool:
    """Whether values of the type have a collation."""
    return bool(_of_types().get(type_oid))


def collation_oid(name: str, type_oid: int) -> int:
    """The oid of a column's collation; that of its type for ''."""
    return own_oid(name) or _oids()[name] if name else _of_types().get(type_oid, 0)
