"""Defines a session's name resolution scope, together with the current user's privileges in it."""

from __future__ import annotations

from shardforge.sql.catalog.descriptors import Schema
from shardforge.sql.catalog.privileges import Access, access_of, intersect_access, rights_of
from shardforge.sql.catalog.snapshot import TEMPORARY_PREFIX, CatalogSnapshot
from shardforge.sql.session.settings.search_path import has_definitions, is_long, names_in
from shardforge.sql.session.settings.values import Settings

_BUILT_IN = ("pg_catalog", "information_schema", "pg_temp")


class NameScope:
    """A catalog snapshot as one user sees it, with the search path and the user's privileges."""

    __slots__ = (
        "access",
        "bound_access",
        "catalog",
        "held",
        "path",
        "scope",
        "settings_version",
        "shared",
        "temporary",
        "version",
    )

    def __init__(
        self,
        catalog: CatalogSnapshot,
        settings: Settings,
        path: tuple[str, ...],
        access: Access | None,
        *,
        temporary: Schema | None,
    ) -> None:
        self.catalog = catalog
        self.version: int = catalog.version
        self.settings_version = settings.meaning_version
        self.scope: tuple[object, ...] = (catalog.database.id, path, settings.binding)
        """Everything that the meaning of a statement's text depends on, apart from the catalog objects."""
        self.held: object = None
        """`Dependencies` that the extended protocol has already validated in this scope, to skip a second check."""
        self.path = path
        """The schemas to search, in order."""
        self.bound_access = access
        """The user's privileges in this catalog, or None if the user is unrestricted."""
        present = settings.present_catalog()
        if present is not None:
            access = intersect_access(catalog, access, access_of(present, settings.acting_role(present)))
        self.access = access
        """Like `bound_access`, minus the privileges that have been revoked since this catalog version."""
        self.temporary = temporary
        """The session's temporary schema, once it has one."""
        self.shared: NameScope | None = None
        """The same scope without the temporary schema, if that schema contains only relations.

        Other sessions can have this scope too, and so can share its plans.
        """


def names_of(
    catalog: CatalogSnapshot, settings: Settings, session_id: int, search_path: str | None = None
) -> NameScope:
    """Compute a session's scope from its settings, optionally with a different `search_path`.

    The effective path is search_path with "$user" replaced, and without the schemas that the user may not use. The
    session's temporary schema, if it has one, comes first.
    """
    search_path = settings.search_path if search_path is None else search_path
    access = access_of(catalog, settings.acting_role(catalog))
    names = (settings.user if name == "$user" else name for name in names_in(search_path))
    if is_long(search_path):  # a lookup walks the whole path without yielding, so shorten it
        path = list(dict.fromkeys(name for name in names if name in _BUILT_IN or catalog.schema_by_name(name)))
    else:
        path = list(names)
    if access is not None:
        schemas = [(name, catalog.schema_by_name(name)) for name in path]
        path = [name for name, schema in schemas if schema is None or "U" in rights_of(schema, access.roles)]
    searched = catalog.session_path(tuple(path), session_id)
    if access is not None:
        access.path = searched
    temp_schema = catalog.schema_by_name(f"{TEMPORARY_PREFIX}{session_id}")
    scope = NameScope(catalog, settings, searched, access, temporary=temp_schema)
    if temp_schema is None or catalog.sources((temp_schema.name,)):
        return scope
    if not has_definitions(catalog, temp_schema.id):
        common = tuple([name for name in searched if name != temp_schema.name])
        scope.shared = NameScope(catalog, settings, common, access, temporary=None)
    return scope
