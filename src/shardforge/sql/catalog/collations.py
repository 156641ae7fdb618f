"""Defines the built-in collations: their names, and the sort order of each (see `types.collation`).

A sort order is a string that names the rules for comparing text. The empty string means byte order.

A column stores a built-in collation by name. It stores a user-defined collation as a *reference*, which contains all of
the collation's immutable properties. For example, `16500:d:de` has oid 16500, is deterministic, and sorts in German
order. An `n` instead of the `d` means nondeterministic. An `a` means deterministic, with only ASCII characters counting
as letters.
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
"""The encoding's number in pg_collation."""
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
"""The PostgreSQL versions that introduced `unicode` and `pg_c_utf8`, by collation oid."""
_LIBC_LOCALE: Final = re.compile(r"(\w+)(?:\.(?i:utf-?8))?")
_FIRST_ICU_OID: Final = 12342
_SUFFIX: Final = "-x-icu"
_FIRST_LIBC_OID: Final = 7000
"""The first oid that we assign to libc collations. PostgreSQL 15 uses no oid between this and 9999."""
_LIBC_ENDINGS: Final = ("", ".utf8", ".UTF-8")
_COUNTRY_LOCALE: Final = re.compile(r"([a-z]{2})(?:-[A-Z][a-z]{3})?-([A-Z]{2})")
_REFERENCE: Final = re.compile(r"(\d+):([adn]):(.*)")


@cache
def icu_collations() -> dict[str, tuple[int, str]]:
    """The (oid, locale) of each built-in ICU collation, by name."""
    found = {locale + _SUFFIX: (oid, locale) for oid, locale in enumerate(pgdata.icu_locales(), _FIRST_ICU_OID)}
    return found | {"unicode": (963, "und")}


@cache
def libc_collations() -> dict[str, tuple[int, str]]:
    """The (oid, ICU locale) for each libc locale name, such as `de_DE`, `de_DE.utf8` or `de_DE.UTF-8`."""
    found = filter(None, map(_COUNTRY_LOCALE.fullmatch, pgdata.icu_locales()))
    locales = sorted({(match[1], match[2]) for match in found})
    names = [
        (f"{language}_{country}{ending}", f"{language}-{country}")
        for language, country in locales
        for ending in _LIBC_ENDINGS
    ]
    return {name: (oid, locale) for oid, (name, locale) in enumerate(names, _FIRST_LIBC_OID)}


@cache
def _languages() -> dict[str, tuple[int, str]]:
    return icu_collations() | libc_collations()


@cache
def _oids() -> dict[str, int]:
    found = {name: oid for oid, name, *_ in BYTE_ORDER}
    return found | {name: oid for name, (oid, _) in _languages().items()}


@cache
def _type_collations() -> dict[int, int]:
    return {row.oid: row.typcollation for row in (*pgdata.types(), *pgdata.extension_types())}


def exists(name: str) -> bool:
    """Whether a built-in collation has this name."""
    return name in _oids()


def reference(oid: int, order: str, *, deterministic: bool, ascii_letters: bool) -> str:
    """Build the reference that a column stores for a user-defined collation."""
    return f"{oid}:{'a' if ascii_letters else 'd' if deterministic else 'n'}:{order}"


def has_ascii_letters(name: str) -> bool:
    """Whether a collation treats only ASCII characters as letters."""
    match = _REFERENCE.fullmatch(name)
    return name in _ASCII_CTYPES if match is None else match[2] == "a"


def own_oid(name: str) -> int:
    """The oid in a collation reference, or 0 for the name of a built-in collation."""
    found = _REFERENCE.fullmatch(name)
    return 0 if found is None else int(found[1])


def renumbered(name: str, oid: int) -> str:
    """The same reference with a different oid."""
    return f"{oid}{name[name.index(':') :]}"


def is_nondeterministic(name: str) -> bool:
    """Whether a collation is nondeterministic, so that different strings can compare equal."""
    return not is_deterministic(order_of(name))


def order_of(name: str, default: str = "") -> str:
    """The sort order of a collation. `default` is the database's sort order."""
    if name in ("", "default"):
        return default
    match = _REFERENCE.fullmatch(name)
    if match is not None:
        return NONDETERMINISTIC + match[3] if match[2] == "n" else match[3]
    if name in BYTE_ORDERS:
        return ""
    return icu_collations()[name][1] if name in icu_collations() else libc_order(name) or ""


def former_order_of(name: str) -> str:
    """A collation's sort order up to release 0.3.0, in which all libc locales used ICU's order."""
    return libc_collations()[name][1] if name and name in libc_collations() else order_of(name)


def column_order(collation: str, type_oid: int, default: str) -> str:
    """The sort order of a column in keys. Returns "" for row types and for nondeterministic collations."""
    if key_type(type_oid) not in (oids.BYTEA, BYTEA_ARRAY):
        return ""
    if not collation and innermost(type_oid) == oids.NAME:
        return ""
    order = order_of(collation, default) if collatable(type_oid) else default
    return order if is_deterministic(order) else ""


def libc_order(locale: str) -> str | None:
    """The sort order of a libc locale, or None if no such UTF-8 locale exists."""
    parts = _LIBC_LOCALE.fullmatch(locale)
    name = "" if parts is None else parts[1]
    if name in ("C", "POSIX"):
        return ""
    if name in served_locales():
        return WEIGHTS
    return FOR_LIBC + libc_collations()[name][1] if name in libc_collations() else None


def builtin_locale(name: str) -> str:
    """Normalize a locale name of the builtin provider. All of them sort in byte order. Raises: 42809, 0A000."""
    if name == "PG_UNICODE_FAST":
        raise unsupported(f'locale "{name}"', hint="C.UTF-8 has the same order.")
    if name not in ("C", "C.UTF-8", "C.UTF8"):
        raise QueryError(f'invalid locale name "{name}" for builtin provider', "42809")
    return name.replace("UTF8", "UTF-8")


def locales_for_copy(database: Database) -> tuple[str, str]:
    """The LC_CTYPE and the provider locale for a new database that has `database` as its template.

    Up to release 0.6.0, the C locale classified letters by Unicode. If the template dates from then, the new database
    needs a locale that still does so.
    """
    ctype, locale = database.ctype, database.locale
    requested = letters_of(ctype, database.provider, locale)
    if requested == database.letters:
        return ctype, locale
    is_builtin_c = database.provider == "b" and requested.ascii_collation
    return DEFAULT_CTYPE if requested.ascii_ctype else ctype, DEFAULT_CTYPE if is_builtin_c else locale


def check_extension(name: str, database: Database) -> None:
    """Raises: 0A000 for citext in a database with ASCII-only letters, as citext keys always use Unicode lower case."""
    if name == "citext" and database.letters.ascii_collation:
        hint = (
            "Create the database with LC_CTYPE 'C.UTF-8' (builtin provider: BUILTIN_LOCALE), which has the same order."
        )
        raise unsupported('extension "citext" in a database whose locale is C', hint=hint)


def collatable(type_oid: int) -> bool:
    """Whether values of the type have a collation."""
    return bool(_type_collations().get(type_oid))


def collation_oid(name: str, type_oid: int) -> int:
    """The oid of a column's collation. For '', the oid of the type's default collation."""
    return own_oid(name) or _oids()[name] if name else _type_collations().get(type_oid, 0)
