"""The scope in which names are looked up, and the current user's rights there."""

from __future__ import annotations

from shardforge.sql.catalog.descriptors import Schema
from shardforge.sql.catalog.privileges import Access, access_of, at_both_times, rights_of
from shardforge.sql.catalog.snapshot import TEMPORARY_PREFIX, CatalogSnapshot
from shardforge.sql.session.settings.search_path import has_definitions, is_long, names_in
from shardforge.sql.session.settings.values import Settings

_BUILT_IN = ("pg_catalog", "information_schema", "pg_temp")


class Names:
    """A snapshot of the catalog as one user sees it, with the search path and the user's rights."""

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
        """All that the meaning of a text depends on, except the objects in the catalog."""
        self.held: object = None
        """`Dependencies` that the extended protocol has found to hold in this scope, so they need no second check."""
        self.path = path
        """The schemas that are searched, in their order."""
        self.bound_access = access
        """The rights of the user in this catalog, or None if nothing limits the user."""
        present = settings.present_catalog()
        if present is not None:
            access = at_both_times(catalog, access, access_of(present, settings.acting_role(present)))
        self.access = access
        """The same, without those that were revoked since."""
        self.temporary = temporary
        """The session's temporary schema, once it has one."""
        self.shared: Names | None = None
        """The same scope without the temporary schema, if that holds only relations.

        Other sessions have this scope too.
        """


def names_of(catalog: CatalogSnapshot, settings: Settings, session_id: int, search_path: str | None = None) -> Names:
    """Work out a session's scope from its settings, or with another `search_path`.

    The path is search_path with "$user" replaced, and without the schemas that the user may not use. The session's
    temporary schema comes first, once it has one.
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
    own = catalog.schema_by_name(f"{TEMPORARY_PREFIX}{session_id}")
    made = Names(catalog, settings, searched, access, temporary=own)
    if own is None or catalog.sources((own.name,)):
        return made
    if not has_definitions(catalog, own.id):
        common = tuple([name for name in searched if name != own.name])
        made.shared = Names(catalog, settings, common, access, temporary=None)
    return made
