"""Determines a new database's locale from its template and the options of CREATE DATABASE.

Source: PostgreSQL 18, src/backend/commands/dbcommands.c (createdb).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.collations import PROVIDERS, builtin_locale, check_extension, libc_order, locales_for_copy
from shardforge.sql.catalog.descriptors import Database
from shardforge.sql.catalog.sharing.semantics import UNICODE_LETTERS, letters_of
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.types.collation.orders import FOR_LIBC, version_of
from shardforge.versions import ClusterVersion, too_early

OPTIONS: Final = frozenset(
    {"locale", "lc_collate", "lc_ctype", "locale_provider", "icu_locale", "builtin_locale", "icu_rules"}
)
_SPELLINGS: Final = {"c": "C", "posix": "POSIX", "c.utf-8": "C.UTF-8", "c.utf8": "C.UTF-8"}


def with_locale(ddl: Ddl, database: Database, template: Database, given: Mapping[str, str]) -> Database:
    """Return the new database with its locale fields set. Raises: 42809, 42P17, 22023, 55000, 0A000."""
    if "icu_rules" in given:
        raise unsupported("ICU_RULES")
    provider = PROVIDERS.get(given["locale_provider"].lower()) if "locale_provider" in given else template.provider
    if provider is None:
        raise QueryError(f"unrecognized locale provider: {given['locale_provider']}", "42P17")
    inherited_ctype, inherited_locale = locales_for_copy(template)
    template = replace(template, ctype=inherited_ctype, locale=inherited_locale)
    collate, ctype = _of_libc(given, "lc_collate", template.collate), _of_libc(given, "lc_ctype", template.ctype)
    locale = _provider_locale(given, provider, template)
    order = {"c": libc_order(collate) or "", "i": locale or "und", "b": ""}[provider]
    if provider == "i":
        version_of(order)
    elif order.startswith(FOR_LIBC):
        ddl.notice(f"locale \"{collate}\" uses ICU's sort order, which may differ from the C library's")
    # PostgreSQL requires template0 for a different collation. We accept any template without tables, because our
    # template1 rarely has the locale that a script expects.
    if order != template.text_order and any(ddl.store.current(template.name).tables()):
        raise QueryError(
            f"new collation ({locale or collate}) is incompatible with the collation of the template database"
            f" ({template.locale or template.collate})",
            "22023",
            hint="Use the same collation as in the template database, or use template0 as template.",
        )
    made = replace(database, collate=collate, ctype=ctype, provider=provider, locale=locale, text_order=order)
    return _with_letters(ddl, made, template)


def _with_letters(ddl: Ddl, database: Database, template: Database) -> Database:
    letters = letters_of(database.ctype, database.provider, database.locale)
    if letters != UNICODE_LETTERS and ddl.store.coordinator.cluster_version < ClusterVersion.V0_7:
        raise too_early("character classification by the C locale", ClusterVersion.V0_7)
    database, template_catalog = replace(database, letters=letters), ddl.store.current(template.name)
    if letters != template.letters and any(template_catalog.tables()):
        raise QueryError(
            f"new LC_CTYPE ({database.locale or database.ctype}) is incompatible with the LC_CTYPE of the template"
            f" database ({template.locale or template.ctype})",
            "22023",
            hint="Use the same LC_CTYPE as in the template database, or use template0 as template.",
        )
    for extension in template_catalog.extensions:
        check_extension(extension.name, database)
    return database


def _of_libc(given: Mapping[str, str], option: str, inherited: str) -> str:
    name = given.get(option, given.get("locale")) or inherited
    name = _SPELLINGS.get(name.lower(), name)
    if libc_order(name) is None:
        hint = "Locales have names such as en_US.UTF-8. If the name is specific to ICU, use ICU_LOCALE."
        raise QueryError(f'invalid locale name: "{name}"', "42809", hint=hint)
    return name


def _provider_locale(given: Mapping[str, str], provider: str, template: Database) -> str:
    """The locale name for the ICU or builtin provider."""
    for name in ("icu", "builtin"):
        if f"{name}_locale" in given and provider != PROVIDERS[name]:
            raise QueryError(f"{name.upper()}_LOCALE cannot be specified unless locale provider is {name}", "42P17")
    if provider == "c":
        return ""
    option = "icu_locale" if provider == "i" else "builtin_locale"
    locale = given.get(option, given.get("locale", template.locale if template.provider == provider else None))
    if locale is None:
        raise QueryError(f"LOCALE or {option.upper()} must be specified", "22023")
    if provider == "b":
        return builtin_locale(locale)
    return locale if option in given else locale.partition(".")[0].replace("_", "-")
