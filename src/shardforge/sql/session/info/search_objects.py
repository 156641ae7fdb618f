"""Catalog lookups for the SQL functions on text search and collations: names, oids and dictionaries.

`CatalogFunctions` inherits from `SearchObjects`. It is replaced whenever the catalog changes, which also discards what
is cached here.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from shardforge.errors import QueryError
from shardforge.sql.bind.environment import BindEnvironment, BindSettings
from shardforge.sql.bind.expressions.regtypes import lookup_reg_literal, split_name
from shardforge.sql.bind.scope import Shared
from shardforge.sql.catalog.named_objects import NamedObject, SearchConfiguration, SearchDictionary
from shardforge.sql.catalog.object_names import is_visible, object_by_id, object_name, object_named
from shardforge.sql.catalog.quoting import quote_qualified
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.functions.textsearch.dictionaries import Definition, Dictionary, dictionaries, dictionary
from shardforge.sql.functions.textsearch.words import Configuration
from shardforge.sql.types import oids


class SearchObjects:
    """Text search and collation lookups, against one snapshot and one search path."""

    def __init__(self, snapshot: CatalogSnapshot, search_path: Sequence[str], settings: BindSettings) -> None:
        self.snapshot = snapshot
        self.search_path = search_path
        self._settings = settings
        self._configurations: dict[int, Configuration] = {}

    # ---- names and oids --------------------------------------------------------------------------

    def _binding(self) -> Shared:
        return Shared(BindEnvironment(self.snapshot, self.search_path, self._settings))

    def _written(self, target: int, text: str) -> int:
        """Resolve a literal of a reg* type to an oid. Raises: 42501 for a schema that the user may not use."""
        return lookup_reg_literal(self._binding(), target, text)

    def _shown(self, oid: int) -> str:
        """The name of a configuration, dictionary or collation as SQL."""
        found = object_by_id(self.snapshot, oid)
        if found is None:
            return str(oid) if oid else "-"
        return object_name(self.snapshot, found, self.search_path)

    regconfig_out = regdictionary_out = regcollation_out = _shown

    def regconfig_in(self, text: str) -> int:
        """The oid of a configuration. Raises: 42704, 3F000, 42602."""
        return self._written(oids.REGCONFIG, text)

    def regdictionary_in(self, text: str) -> int:
        """The oid of a dictionary. Raises: 42704, 3F000, 42602."""
        return self._written(oids.REGDICTIONARY, text)

    def regcollation_in(self, text: str) -> int:
        """The oid of a collation. Raises: 42704, 3F000, 42602."""
        return self._written(oids.REGCOLLATION, text)

    def object_is_visible(self, oid: int) -> bool | None:
        """Whether the object's unqualified name resolves to it, or NULL if there is no such object."""
        found = object_by_id(self.snapshot, oid)
        return None if found is None else is_visible(self.snapshot, found, self.search_path)

    def configuration_setting(self, name: str) -> str:
        """Return the schema-qualified value of default_text_search_config for a name. Raises: 22023, 42602."""
        parts = split_name(name)
        try:
            found = object_named(self.snapshot, SearchConfiguration, parts, self.search_path)
        except QueryError:
            message = f'invalid value for parameter "default_text_search_config": "{name}"'
            raise QueryError(message, "22023") from None
        schema = self.snapshot.schema_by_id(found.schema_id)
        return quote_qualified(None if schema is None else schema.name, found.name)

    # ---- words -----------------------------------------------------------------------------------

    def _object[Kind: NamedObject](self, kind: type[Kind], oid: int) -> Kind | None:
        found: NamedObject | None = object_by_id(self.snapshot, oid)
        return found if isinstance(found, kind) else None

    def _definition(self, oid: int) -> Definition:
        found = self._object(SearchDictionary, oid)
        assert found is not None, "a dictionary that a configuration uses is not dropped without it"
        return found.template, found.options, found.files

    def search_mappings(self, oid: int) -> Mapping[int, tuple[int, ...]]:
        """Return the oids of a configuration's dictionaries, by token type."""
        found = self._object(SearchConfiguration, oid)
        return {} if found is None else {mapping.token: mapping.dictionaries for mapping in found.mappings}

    def search_configuration(self, oid: int) -> Configuration | None:
        """Return the text search configuration with this oid, or None."""
        known = self._configurations.get(oid)
        if known is None and self._object(SearchConfiguration, oid) is not None:
            used = self.search_mappings(oid).items()
            known = Configuration({token: dictionaries(tuple(map(self._definition, oids))) for token, oids in used})
            self._configurations[oid] = known
        return known

    def search_dictionary(self, oid: int) -> Dictionary | None:
        """Return the text search dictionary with this oid, or None."""
        return None if self._object(SearchDictionary, oid) is None else dictionary(self._definition(oid))
