"""Describes the object at an address, for messages and for pg_describe_object and pg_identify_object. PURE.

Source: PostgreSQL 15, src/backend/catalog/objectaddress.c (getObjectDescription, getObjectIdentityParts).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.catalog import kinds
from shardforge.sql.catalog.descriptors import CompositeType, Domain
from shardforge.sql.catalog.kinds import BY_CATALOG, kind_name
from shardforge.sql.catalog.named_objects import method_of
from shardforge.sql.catalog.object_names import is_visible, object_by_id
from shardforge.sql.catalog.operator_classes import METHOD_NAMES
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified
from shardforge.sql.catalog.relations import DEFAULT_TABLESPACE, GLOBAL_TABLESPACE, VirtualTable
from shardforge.sql.catalog.routines import inputs
from shardforge.sql.catalog.snapshot import PG_CATALOG, TEMPORARY_PREFIX, CatalogSnapshot
from shardforge.sql.catalog.typenames import catalog_table_of, newer_name, routine_name
from shardforge.sql.catalog.usertypes import named_types
from shardforge.sql.extensions.built_in import PLPGSQL, PLPGSQL_OID
from shardforge.sql.functions.host import SESSIONLESS
from shardforge.sql.objects.addresses import Address, address_of, locate
from shardforge.sql.stored.shown import Reader
from shardforge.sql.types.registry import UNNAMED, type_by_oid
from shardforge.sql.types.textsearch_names import PARSER, TEMPLATES

LANGUAGES: Final = (
    (12, "internal", False, False, (0, 0, 2246)),
    (13, "c", False, False, (0, 0, 2247)),
    (14, "sql", False, True, (0, 0, 2248)),
    (13563, "plpgsql", True, True, (13560, 13561, 13562)),
    (13564, "python", True, False, (0, 0, 0)),
)
"""Oid, name, whether it is procedural and trusted, and the oids of its handler, inline handler and validator."""
_BUILT_IN: Final = {
    kinds.ACCESS_METHOD: {2: "heap", **METHOD_NAMES},
    kinds.EXTENSION: {PLPGSQL_OID: PLPGSQL},
    kinds.LANGUAGE: {language[0]: language[1] for language in LANGUAGES},
    kinds.SEARCH_PARSER: {PARSER: "default"},
    kinds.SEARCH_TEMPLATE: {oid: name for name, oid in TEMPLATES.items()},
    kinds.TABLESPACE: {DEFAULT_TABLESPACE: "pg_default", GLOBAL_TABLESPACE: "pg_global"},
}
"""The names of the built-in objects that have neither a descriptor nor a row in `pgdata`."""
_KEYWORD_TYPES: Final = {16, 20, 21, 23, 700, 701, 1042, 1043, 1083, 1114, 1184, 1186, 1266, 1560, 1562, 1700}
"""The types that SQL spells with keywords, and that therefore never take a schema."""
_PLURALS: Final = {"r": "relations", "S": "sequences", "f": "functions", "T": "types", "n": "schemas"}


class Identity(NamedTuple):
    """All the ways to name one object."""

    kind: str
    description: str
    """The kind and the name, qualified only where the search path requires it."""
    identity: str
    """The fully qualified name."""
    names: tuple[str, ...]
    arguments: tuple[str, ...] = ()
    """`names` and `arguments` are the input of pg_get_object_address."""
    schema: str | None = None
    name: str | None = None
    """Set only if the name, together with the schema, identifies the object."""


def describe(catalog: CatalogSnapshot, search_path: Sequence[str], address: Address) -> str:
    """Describe an existing object for a message, for example `column a of table t`."""
    return Identities(catalog, search_path).existing(address).description


def generic_kind(catalog: CatalogSnapshot, address: Address) -> str:
    """The kind that pg_identify_object reports for a missing object."""
    if address.catalog == kinds.CLASS:
        relation = Identities(catalog, ()).of(Address(kinds.CLASS, address.oid))
        return "relation" if relation is None else f"{relation.kind} column"
    return "routine" if address.catalog == kinds.PROC else BY_CATALOG[address.catalog].word


class Identities:
    """Names objects for one search path."""

    def __init__(self, catalog: CatalogSnapshot, search_path: Sequence[str]) -> None:
        self._catalog = catalog
        self._path = search_path
        self._reader = Reader(catalog, search_path, SESSIONLESS)

    def of(self, address: Address) -> Identity | None:
        """Identify an object, or return None if it does not exist. Raises: XX000 for an unknown class."""
        if address.catalog not in BY_CATALOG:
            raise QueryError(f"unrecognized object class: {address.catalog}", "XX000")
        return _BY_CLASS.get(address.catalog, Identities._simple)(self, address)

    def existing(self, address: Address) -> Identity:
        """Identify an object that is known to exist."""
        found = self.of(address)
        assert found is not None, f"the catalog references the missing object {address}"
        return found

    def _schema(self, schema_id: int) -> str:
        schema = self._catalog.schema_by_id(schema_id)
        return "pg_catalog" if schema is None else schema.name

    def _qualified(self, kind: str, shown: str, schema: str, name: str) -> Identity:
        """The identity of an object that its schema and name identify."""
        alias = "pg_temp" if schema.startswith(TEMPORARY_PREFIX) and schema in self._path else schema
        return Identity(kind, f"{kind} {shown}", quote_qualified(alias, name), (alias, name), (), schema, name)

    def _simple(self, address: Address) -> Identity | None:
        """An object that has only a name, and possibly a schema and an access method."""
        word, catalog = BY_CATALOG[address.catalog].word, self._catalog
        named = object_by_id(catalog, address.oid)
        if named is not None and named.schema_id and address_of(named) == address:
            return self._in_schema(
                word, named.name, named.schema_id, method_of(named), is_visible(catalog, named, self._path)
            )
        found = locate(catalog, address)
        name = _BUILT_IN.get(address.catalog, {}).get(address.oid) if found is None else found.part.name
        for row in pgdata.opclasses() if address.catalog in (kinds.OPCLASS, kinds.OPFAMILY) else ():
            # Each class of an extension is also a family.
            if row.oid == address.oid and (extension := catalog.extensions.named(row.extension)) is not None:
                return self._in_schema(word, row.opcname, extension.schema_id, METHOD_NAMES[row.opcmethod])
        if name is None:
            return None
        if address.catalog in (kinds.SEARCH_PARSER, kinds.SEARCH_TEMPLATE):
            owner = catalog.extensions.owner_of(address.oid)
            return self._in_schema(word, name, PG_CATALOG if owner is None else owner.schema_id, "")
        return Identity(word, f"{word} {name}", quote_identifier(name), (name,), name=name)

    def _in_schema(self, word: str, name: str, schema_id: int, method: str, visible: bool | None = None) -> Identity:
        schema = self._schema(schema_id)
        visible = schema in ("pg_catalog", *self._path) if visible is None else visible
        found = self._qualified(word, quote_qualified(None if visible else schema, name), schema, name)
        if not method:
            return found
        return found._replace(
            description=f"{found.description} for access method {method}",
            identity=f"{found.identity} USING {quote_identifier(method)}",
            names=(method, *found.names),
        )

    def _relation(self, address: Address) -> Identity | None:
        catalog, oid = self._catalog, address.oid
        relation = catalog.relation_by_id(oid) or catalog.row_type(oid)
        if relation is None or relation.id != oid:
            return None
        if isinstance(relation, VirtualTable):
            kind, schema = "view" if relation.kind == "v" else "table", relation.schema
        else:
            kind = "composite type" if isinstance(relation, CompositeType) else kind_name(relation)
            schema = self._schema(relation.schema_id)
        whole = self._qualified(kind, self._reader.name_by_id(oid) or "", schema, relation.name)
        if not address.column:
            return whole
        for column in getattr(relation, "columns", ()):
            if column.id == address.column and not column.dropped:
                return whole._replace(
                    kind=f"{kind} column",
                    description=f"column {column.name} of {whole.description}",
                    identity=f"{whole.identity}.{quote_identifier(column.name)}",
                    names=(*whole.names, column.name),
                )
        return None

    def _default(self, address: Address) -> Identity | None:
        if locate(self._catalog, address) is None:
            return None
        column = self.existing(Address(kinds.CLASS, address.oid, address.column))
        return Identity(
            "default value", f"default value for {column.description}", f"for {column.identity}", column.names
        )

    def _of_relation(self, address: Address) -> Identity | None:
        """A constraint, trigger, policy or rule."""
        found = locate(self._catalog, address)
        if found is None:
            return None
        word, holder = BY_CATALOG[address.catalog].word, self.existing(address_of(found.holder))
        name = "_RETURN" if found.part is found.holder else found.part.name
        identity = f"{quote_identifier(name)} on {holder.identity}"
        if isinstance(found.holder, Domain):
            return Identity("domain constraint", f"{word} {name}", identity, (holder.identity,), (name,), holder.schema)
        description, names = f"{word} {name} on {holder.description}", (*holder.names, name)
        if address.catalog == kinds.CONSTRAINT:
            return Identity("table constraint", description, identity, names, schema=holder.schema)
        return Identity(word, description, identity, names)

    def _type(self, address: Address) -> Identity | None:
        catalog, oid = self._catalog, address.oid
        shown = self._reader.type_name(oid, None)
        if shown in (UNNAMED, "-"):
            return None
        element, suffix = oid, "[]" * shown.endswith("[]")
        if (own := catalog.type_by_id(oid)) is not None:
            schema, name = (
                self._schema(own.schema_id),
                next(name for name, known in named_types(own) if known == oid & ~1),
            )
        elif (relation := catalog.parts.row_types.get(oid) or catalog_table_of(catalog, oid)) is not None:
            schema, name = catalog.qualified_name(relation)
        else:
            element = type_by_oid(oid).element if suffix else oid
            schema, name = self._reader.schema_of(oid, 0), type_by_oid(element).name
        found = self._qualified("type", shown, schema, name)
        identity = shown if element in _KEYWORD_TYPES else found.identity + suffix
        return found._replace(identity=identity, names=(identity,), name=f"_{name}" if suffix else name)

    def _types(self, oids: Sequence[int]) -> tuple[list[str], tuple[str, ...]]:
        """The names of argument types: as a description shows them, and fully qualified. 0 is a missing operand."""
        found = [self._type(Address(kinds.TYPE, oid)) for oid in oids]
        shown = ["NONE" if one is None else one.description.removeprefix("type ") for one in found]
        return shown, tuple("NONE" if one is None else one.identity for one in found)

    def _function(self, address: Address) -> Identity | None:
        catalog, known = self._catalog, self._catalog.routines.get(address.oid)
        row = pgdata.proc_by_oid(address.oid) if known is None else known.row
        if row is None:
            return None
        schema = self._reader.schema_of(row.oid, 0 if known is None else known.routine.schema_id)
        if known is not None:
            name = routine_name(known.routine, catalog, self._path)
        elif pgdata.is_newer(row.oid):
            name = newer_name(row.proname, catalog, self._path)
        else:
            name = quote_qualified(None if schema in ("pg_catalog", *self._path) else schema, row.proname)
        shown, types = self._types(row.proargtypes if known is None else [p.declared for p in inputs(known.routine)])
        found = self._qualified("function", f"{name}({','.join(shown)})", schema, row.proname)
        kind = {"a": "aggregate", "p": "procedure"}.get(row.prokind, "function")
        return found._replace(kind=kind, identity=f"{found.identity}({','.join(types)})", arguments=types, name=None)

    def _operator(self, address: Address) -> Identity | None:
        if (own := locate(self._catalog, address)) is not None:
            name, schema_id, sides = own.part.name, own.part.schema_id, (own.part.left, own.part.right)
        elif (row := pgdata.operator_by_oid(address.oid)) is not None:
            name, schema_id, sides = row.oprname, 0, (row.oprleft, row.oprright)
        else:
            return None
        schema, (shown, types) = self._reader.schema_of(address.oid, schema_id), self._types(sides)
        qualified = f"{quote_identifier(schema)}.{name}"
        description = f"operator {name if schema in ('pg_catalog', *self._path) else qualified}({','.join(shown)})"
        arguments = tuple(one for one, oid in zip(types, sides, strict=True) if oid)
        return Identity("operator", description, f"{qualified}({','.join(types)})", (schema, name), arguments, schema)

    def _cast(self, address: Address) -> Identity | None:
        own = locate(self._catalog, address)
        built_in = (ends for ends, row in pgdata.casts().items() if row.oid == address.oid)
        ends = next(built_in, None) if own is None else (own.part.source, own.part.target)
        if ends is None:
            return None
        shown, types = self._types(ends)
        return Identity("cast", f"cast from {' to '.join(shown)}", f"({' AS '.join(types)})", types[:1], types[1:])

    def _member(self, address: Address) -> Identity | None:
        """An operator or a support function of an operator family."""
        found = locate(self._catalog, address)
        if found is None:
            return None
        member, family = found.part, self.existing(address_of(found.holder))
        shown, types = self._types((member.left, member.right))
        target = self.existing(Address(kinds.OPERATOR if member.kind == "operator" else kinds.PROC, member.target))
        slot = f"{member.kind} {member.number}"
        return Identity(
            kind_name(member),
            f"{slot} ({', '.join(shown)}) of {family.description}:{target.description.removeprefix(member.kind)}",
            f"{slot} ({', '.join(types)}) of {family.identity}",
            (*family.names, str(member.number)),
            types,
        )

    def _published(self, address: Address) -> Identity | None:
        """A table or a schema of a publication."""
        found = locate(self._catalog, address)
        if found is None:
            return None
        is_table, name = address.catalog == kinds.PUBLISHED_TABLE, found.holder.name
        listed = self.existing(
            Address(kinds.CLASS, found.part.table) if is_table else Address(kinds.NAMESPACE, found.part.schema)
        )
        description = f"publication of {listed.description} in publication {name}"
        identity = f"{listed.identity if is_table else listed.name} in publication {name}"
        return Identity(kind_name(found.part), description, identity, listed.names, (name,))

    def _default_privileges(self, address: Address) -> Identity | None:
        found = locate(self._catalog, address)
        if found is None:
            return None
        entry, role = found.part, self.existing(Address(kinds.AUTHID, found.part.role))
        description = f"default privileges on new {_PLURALS[entry.kind]} belonging to {role.description}"
        identity, names = f"for role {role.identity}", role.names
        if entry.schema:
            schema = self.existing(Address(kinds.NAMESPACE, entry.schema))
            description, identity = f"{description} in {schema.description}", f"{identity} in schema {schema.identity}"
            names += schema.names
        objects = "tables" if entry.kind == "r" else _PLURALS[entry.kind]
        return Identity(kind_name(entry), description, f"{identity} on {objects}", names, (entry.kind,))

    def _large_object(self, address: Address) -> Identity | None:
        """A large object is a row rather than a descriptor, so its existence is not checked."""
        return Identity("large object", f"large object {address.oid}", str(address.oid), (str(address.oid),))


_BY_CLASS: Final[dict[int, Callable[[Identities, Address], Identity | None]]] = {
    kinds.CLASS: Identities._relation,
    kinds.ATTRDEF: Identities._default,
    **dict.fromkeys((kinds.CONSTRAINT, kinds.TRIGGER, kinds.POLICY, kinds.REWRITE), Identities._of_relation),
    kinds.TYPE: Identities._type,
    kinds.PROC: Identities._function,
    kinds.OPERATOR: Identities._operator,
    kinds.CAST: Identities._cast,
    **dict.fromkeys((kinds.FAMILY_OPERATOR, kinds.FAMILY_FUNCTION), Identities._member),
    **dict.fromkeys((kinds.PUBLISHED_TABLE, kinds.PUBLISHED_SCHEMA), Identities._published),
    kinds.DEFAULT_ACL: Identities._default_privileges,
    kinds.LARGE_OBJECT: Identities._large_object,
}
"""The classes whose objects need more than a name to identify them."""
