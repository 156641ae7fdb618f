"""Resolves and prints the names of collations, text search objects and other named objects, including built-in ones.

Stored text references such an object by oid, as a constant of a reg type, so that the object can be renamed.

Source: PostgreSQL 15, src/backend/catalog/namespace.c.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from functools import cache
from typing import Final, get_args

from shardforge.errors import QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.catalog.collations import (
    BYTE_ORDER,
    NEWER,
    UTF8,
    collation_oid,
    exists,
    former_order_of,
    icu_collations,
    libc_collations,
    own_oid,
    reference,
)
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.catalog.kinds import KIND_OF
from shardforge.sql.catalog.named_objects import (
    Collation,
    NamedObject,
    NamedObjects,
    OfDatabase,
    OperatorClass,
    OperatorFamily,
    SearchConfiguration,
    SearchDictionary,
    SearchMapping,
    method_of,
)
from shardforge.sql.catalog.operator_classes import ACCESS_METHODS, EXTENSION_METHODS, METHOD_NAMES
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal, quote_qualified
from shardforge.sql.catalog.snapshot import PG_CATALOG, CatalogSnapshot
from shardforge.sql.types.textsearch_names import (
    CONFIGURATIONS,
    DICTIONARIES,
    UNACCENT,
    definition_of,
    mappings_of,
)

_CONSTANT: Final = re.compile(r"(?<!')'(\d+)'::(regconfig|regdictionary|regcollation)\b")
_COLLATION: Final = re.compile(r'pg_catalog\."(\d+):[adn]:(?:[^"]|"")*"')
"""Matches a collation's reference in stored text."""
_WITHOUT_SCHEMA: Final = get_args(OfDatabase)


@cache
def _system() -> NamedObjects:
    """PostgreSQL's built-in named objects."""
    found: list[NamedObject] = []
    for name, oid in CONFIGURATIONS.items():
        mappings = tuple(SearchMapping(token, (used,)) for token, used in mappings_of(name))
        found.append(SearchConfiguration(oid, name, PG_CATALOG, mappings))
    for name, oid in DICTIONARIES.items():
        found.append(SearchDictionary(oid, name, PG_CATALOG, *definition_of(name)[:2]))
    for oid, name, provider, encoding, locale in BYTE_ORDER:
        found.append(
            Collation(oid, name, PG_CATALOG, provider, locale, locale if provider == "c" else None, encoding=encoding)
        )
    for name, (oid, locale) in icu_collations().items():
        found.append(Collation(oid, name, PG_CATALOG, "i", locale))
    for name, (oid, _) in libc_collations().items():
        locale = name if "." in name else f"{name}.utf8"
        found.append(Collation(oid, name, PG_CATALOG, "c", locale, locale, encoding=UTF8))
    for oid, method, name in pgdata.opfamilies():
        found.append(OperatorFamily(oid, name, PG_CATALOG, METHOD_NAMES[method]))
    found += (
        OperatorClass(row.oid, row.opcname, PG_CATALOG, METHOD_NAMES[row.opcmethod], row.opcfamily, row.opcintype)
        for row in pgdata.opclasses()
        if not row.extension
    )
    return NamedObjects(found)


def _extension_objects(catalog: CatalogSnapshot) -> NamedObjects:
    """The named objects that the database's extensions provide."""
    owner = catalog.extensions.owner_of(UNACCENT)
    if owner is None:
        return NamedObjects()
    rules = (("rules", "unaccent"),)
    return NamedObjects([SearchDictionary(UNACCENT, "unaccent", owner.schema_id, "unaccent", rules, owner=owner.owner)])


def _sets(catalog: CatalogSnapshot) -> tuple[NamedObjects, ...]:
    return catalog.objects, _extension_objects(catalog), _system()


def objects[Kind: NamedObject](catalog: CatalogSnapshot, kind: type[Kind]) -> Iterator[Kind]:
    """The database's objects of one kind."""
    return (known for object_set in _sets(catalog) for known in object_set.of_kind(kind))


def object_by_id(catalog: CatalogSnapshot, oid: int) -> NamedObject | None:
    """Look up an object by oid."""
    return next((found for object_set in _sets(catalog) if (found := object_set.get(oid)) is not None), None)


def find_object[Kind: NamedObject](
    catalog: CatalogSnapshot,
    kind: type[Kind],
    schema: str | None,
    name: str,
    search_path: Sequence[str],
    method: str = "",
) -> Kind | None:
    """Resolve a name, or return None. Raises: 3F000 if the schema does not exist."""
    if kind in _WITHOUT_SCHEMA:
        return catalog.objects.named(kind, 0, name)
    if schema is not None:
        schemas = [catalog.schema_for_lookup(schema, search_path)]
    else:
        path = search_path if "pg_catalog" in search_path else ("pg_catalog", *search_path)
        schemas = [place for entry in path if (place := catalog.schema_by_name(entry)) is not None]
    found = [one for place in schemas for some in _sets(catalog) if (one := some.named(kind, place.id, name, method))]
    # A user's collation wins over a built-in one added after PostgreSQL 15.
    return min(found, key=lambda one: one.id in NEWER, default=None)


def object_named[Kind: NamedObject](
    catalog: CatalogSnapshot, kind: type[Kind], names: Sequence[str], search_path: Sequence[str]
) -> Kind:
    """Resolve a dotted name. Raises: 42704, 3F000, 0A000.

    For an operator class or family, `names` starts with the access method, as in the parser's output.
    """
    method = ""
    if kind in (OperatorClass, OperatorFamily):
        method, names = names[0], names[1:]
        require_method(catalog, method)
    schema = names[-2] if len(names) > 1 else None
    if len(names) > 2 and names[-3] != catalog.database.name:
        raise QueryError(f"cross-database references are not implemented: {'.'.join(names)}", "0A000")
    found = find_object(catalog, kind, schema, names[-1], search_path, method)
    if found is None:
        encoding = ' for encoding "UTF8"' if kind is Collation else ""
        raise QueryError(f'{KIND_OF[kind]} "{".".join(names)}"{encoding} does not exist{for_method(method)}', "42704")
    return found


def require_method(catalog: CatalogSnapshot, method: str) -> None:
    """Raises: 42704 unless the index access method exists in the database."""
    source = EXTENSION_METHODS.get(method)
    if method not in ACCESS_METHODS or (source is not None and catalog.extensions.named(source) is None):
        raise QueryError(f'access method "{method}" does not exist', "42704")


def for_method(method: str) -> str:
    """The suffix that messages add to the quoted name of an object that belongs to an access method."""
    return method and f' for access method "{method}"'


def own_class(
    catalog: CatalogSnapshot, method: str, names: Sequence[str], search_path: Sequence[str]
) -> OperatorClass | None:
    """Resolve a dotted name to a user-defined operator class, or return None."""
    if not names or not catalog.objects.of_kind(OperatorClass):
        return None
    found = find_object(catalog, OperatorClass, names[-2] if len(names) > 1 else None, names[-1], search_path, method)
    return found if found is not None and found.id >= FIRST_USER_OID else None


def reject_user_class(catalog: CatalogSnapshot, method: str, names: Sequence[str], search_path: Sequence[str]) -> None:
    """Raises: 0A000 for a user-defined operator class. Keys are compared bytewise, so it cannot define their order."""
    if (found := own_class(catalog, method, names, search_path)) is not None:
        hint = "User-defined operator classes can be used only in PARTITION BY HASH."
        raise unsupported(f'this use of operator class "{found.name}"', hint=hint)


def collation_named(catalog: CatalogSnapshot | None, names: Sequence[str], search_path: Sequence[str]) -> str:
    """Resolve a collation name to the form that a column stores. Stored text needs no catalog. Raises: 42704."""
    if names[:-1] == ["pg_catalog"] and own_oid(names[-1]):
        return names[-1]
    if catalog is None or (exists(names[-1]) and names[:-1] == ["pg_catalog"]):
        return names[-1]
    found = object_named(catalog, Collation, names, search_path)
    if found.id < FIRST_USER_OID:
        return found.name
    order = (found.locale or "und") if found.provider == "i" else found.order or former_order_of(found.locale or "")
    return reference(found.id, order, deterministic=found.deterministic, ascii_letters=found.ascii_letters)


def collation_name(catalog: CatalogSnapshot, kept: str, search_path: Sequence[str]) -> str:
    """The SQL name of a collation, given the form that a column stores."""
    found = object_by_id(catalog, collation_oid(kept, 0))
    return quote_identifier(kept) if found is None else object_name(catalog, found, search_path)


def collation_label(catalog: CatalogSnapshot, kept: str) -> str:
    """The unqualified name of a stored collation, for messages."""
    found = catalog.objects.get(own_oid(kept))
    return kept if found is None else found.name


def is_visible(catalog: CatalogSnapshot, found: NamedObject, search_path: Sequence[str]) -> bool:
    """Whether the object's unqualified name resolves to it."""
    known = find_object(catalog, type(found), None, found.name, search_path, method_of(found))
    return known is not None and known.id == found.id


def object_name(catalog: CatalogSnapshot, found: NamedObject, search_path: Sequence[str]) -> str:
    """An object's SQL name, schema-qualified if the unqualified name would not resolve to it."""
    schema = catalog.schema_by_id(found.schema_id)
    if schema is None or is_visible(catalog, found, search_path):
        return quote_identifier(found.name)
    return quote_qualified(schema.name, found.name)


def objects_named(text: str) -> set[int]:
    """The oids of the objects that stored text references. Built-in objects are referenced by name instead."""
    return {int(match[1]) for pattern in (_CONSTANT, _COLLATION) for match in pattern.finditer(text)}


def visible_objects(text: str, catalog: CatalogSnapshot, search_path: Sequence[str]) -> str:
    """Replace the oids of named objects in stored text by their names."""

    def named(match: re.Match[str]) -> str:
        found = object_by_id(catalog, int(match[1]))
        return match[0] if found is None else f"{quote_literal(object_name(catalog, found, search_path))}::{match[2]}"

    def collated(match: re.Match[str]) -> str:
        found = object_by_id(catalog, int(match[1]))
        return match[0] if found is None else object_name(catalog, found, search_path)

    if "'::reg" in text:
        text = _CONSTANT.sub(named, text)
    return _COLLATION.sub(collated, text) if 'pg_catalog."' in text else text
