"""Identifies catalog objects and their parts by address, and finds their definitions. PURE.

As in PostgreSQL, an *address* consists of the catalog that lists an object, its oid, and a column number. Many objects
have no descriptor of their own. The descriptor that stores an object is its *holder*: a table holds its indexes, and a
function holds the operators that call it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from shardforge.encoding.storedtypes import COMPOSITE_OIDS, ENUM_OIDS, RANGE_OIDS, ROW_OIDS, multirange_of
from shardforge.sql import pgdata
from shardforge.sql.catalog import kinds
from shardforge.sql.catalog.descriptors import (
    DOMAIN_OIDS,
    FIRST_USER_OID,
    Column,
    CompositeType,
    RangeType,
    RowType,
    Table,
    UserType,
    View,
)
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import Descriptor, IndexRelation, StoredRelation, declared_kind
from shardforge.sql.catalog.named_objects import OperatorFamily
from shardforge.sql.catalog.parts import column_oid, columns_with_oid
from shardforge.sql.catalog.replication.descriptors import Publication
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.stored.holders import policy_by_oid, rewrite_oid, rule_by_oid, view_by_rule
from shardforge.sql.stored.listed_not_nulls import not_null_by_oid
from shardforge.sql.stored.not_nulls import not_nulls
from shardforge.sql.types.registry import find_type
from shardforge.sql.types.textsearch_names import UNACCENT

_PART_FIELDS: Final = tuple(dict.fromkeys(kind.field for kind in kinds.KINDS if kind.field))


class Address(NamedTuple):
    """The identity of an object, or of a column if `column` is not 0.

    Defaults and NOT NULL constraints have no stored oid, so their addresses have the oid of the relation and the number
    of the column. `shown` converts them to the derived oid that SQL shows, which is not guaranteed to be unique.
    """

    catalog: int
    oid: int
    column: int = 0

    @property
    def whole(self) -> Address:
        """The relation of a column. Any other address is unchanged."""
        return Address(kinds.CLASS, self.oid) if self.column and self.catalog == kinds.CLASS else self

    def shown(self) -> Address:
        """The address as it appears in pg_depend."""
        if self.column and self.catalog != kinds.CLASS:
            return Address(self.catalog, column_oid(self.oid, self.column))
        return self


class Located(NamedTuple):
    """An object's definition, and the descriptor that stores it.

    `part` is the holder itself if the object is the holder, or is implied by it, as a row type or an array type is.
    """

    address: Address
    holder: Descriptor
    part: Any

    @property
    def is_holder(self) -> bool:
        """Whether the object has a descriptor of its own."""
        return self.part is self.holder and self.address == address_of(self.holder)


def address_of(found: Any) -> Address:
    """The address of a descriptor, or of a part that has an oid."""
    return Address(declared_kind(found).catalog, found.oid if hasattr(found, "oid") else found.id)


def column_address(relation: RowType, column: Column) -> Address:
    """The address of a column or an attribute."""
    return Address(kinds.CLASS, relation.id, column.id)


def contents(holder: Descriptor | None) -> dict[Address, Any]:
    """A descriptor, its defaults, and the parts that it stores under their own oids, by address."""
    if holder is None:
        return {}
    found: dict[Address, Any] = {address_of(holder): holder}
    for field in _PART_FIELDS:
        for part in getattr(holder, field, ()):
            if isinstance(part, Column):
                if not part.dropped and (part.default is not None or part.generated is not None):
                    found[Address(kinds.ATTRDEF, holder.id, part.id)] = part
            elif hasattr(part, "oid") or (isinstance(part, Index) and part.name):
                found[address_of(part)] = part
    return found


def implied(holder: Descriptor) -> dict[str, Address]:
    """The objects that a descriptor implies without storing them. The keys are stored, and stay valid in a copy."""
    if isinstance(holder, Table | View):
        found = {"row": Address(kinds.TYPE, holder.type_oid), "array": Address(kinds.TYPE, holder.array_type_oid)}
        return found | {"rule": Address(kinds.REWRITE, rewrite_oid(holder.id))} if holder.query else found
    oids = {"array": holder.id + 1} if isinstance(holder, UserType) else {}
    if isinstance(holder, RangeType):
        oids |= {"multirange": multirange_of(holder.id), "multirange array": multirange_of(holder.id) + 1}
    return {key: Address(kinds.TYPE, oid) for key, oid in oids.items()}


def from_shown(catalog: CatalogSnapshot, shown: Address) -> Address:
    """The inverse of `Address.shown`."""
    if shown.catalog == kinds.ATTRDEF:
        candidates = (Address(kinds.ATTRDEF, oid, column) for oid, column in columns_with_oid(shown.oid))
        return next((one for one in candidates if locate(catalog, one)), shown)
    if shown.catalog == kinds.CONSTRAINT and (found := not_null_by_oid(catalog, shown.oid)) is not None:
        return Address(kinds.CONSTRAINT, found[0].id, found[1].column.id)
    return shown if shown.catalog == kinds.CLASS else Address(shown.catalog, shown.oid)


def creation_order(address: Address) -> tuple[int, int, int]:
    """A sort key that orders addresses as their oids would be ordered in PostgreSQL.

    The oids of types and of the rules of views are derived from a value of the oid counter, which this recovers.
    """
    oid, offset = address.oid, 0
    if address.catalog == kinds.REWRITE and oid == rewrite_oid(oid & ROW_OIDS.start - 1):
        oid, offset = oid & ROW_OIDS.start - 1, 1
    elif oid in RANGE_OIDS:
        oid, offset = oid % (1 << 25) // 4, -(oid % 4)
    elif oid >= ROW_OIDS.start:
        start = next(some.start for some in (ROW_OIDS, COMPOSITE_OIDS, DOMAIN_OIDS, ENUM_OIDS) if oid in some)
        # PostgreSQL allocates a composite type's relation first, then the array type, and then the type.
        oid, offset = (oid - start) // 2, -2 if address.catalog == kinds.CLASS else -(oid % 2)
    elif address.catalog == kinds.ATTRDEF:
        offset = address.column
    elif address.catalog == kinds.DEFAULT_ACL:  # its oid is only its position in a list
        oid += ROW_OIDS.start
    return oid, offset, -address.column


def address_by_oid(catalog: CatalogSnapshot, oid: int) -> Address | None:
    """The address of an object that a descriptor references. All classes draw their oids from one counter."""
    if oid >= ROW_OIDS.start:
        return Address(kinds.TYPE, oid)
    if oid in pgdata.EXTENSION_OIDS:
        return _of_extension(oid)
    if catalog.routines.get(oid) is not None:
        return Address(kinds.PROC, oid)
    found = catalog.objects.get(oid) or catalog.schema_by_id(oid)
    if found is not None:
        return address_of(found)
    if catalog.relation_by_id(oid) is not None:  # an index, or a system table, which has no descriptor
        return Address(kinds.CLASS, oid)
    if oid in catalog.parts.row_types:  # release 0.1.0 took the oids of row types straight from the counter
        return Address(kinds.TYPE, oid)
    if oid in catalog.parts.constraints:
        return Address(kinds.CONSTRAINT, oid)
    return next((address_of(one) for _, one in catalog.routines.operators() if one.oid == oid), None)


def _of_extension(oid: int) -> Address | None:
    if find_type(oid) is not None:
        return Address(kinds.TYPE, oid)
    if pgdata.proc_by_oid(oid) is not None:
        return Address(kinds.PROC, oid)
    if pgdata.operator_by_oid(oid) is not None:
        return Address(kinds.OPERATOR, oid)
    if oid == UNACCENT:
        return Address(kinds.SEARCH_DICTIONARY, oid)
    return next((Address(kinds.OPCLASS, oid) for row in pgdata.opclasses() if row.oid == oid), None)


def locate(catalog: CatalogSnapshot, address: Address) -> Located | None:
    """Find an object's stored definition. Returns None for a missing or built-in object."""
    found = next(_candidates(catalog, address), None)
    return None if found is None else Located(address, *found)


def _candidates(catalog: CatalogSnapshot, address: Address) -> Iterator[tuple[Any, Any]]:
    """Yield (holder, part) for the object at an address, if there is one."""
    oid = address.oid
    found: Any = None
    match address.catalog:
        case kinds.CLASS | kinds.ATTRDEF | kinds.CONSTRAINT if address.column:
            yield from _of_column(catalog, address)
        case kinds.CLASS:
            relation = catalog.row_type(oid) if oid in COMPOSITE_OIDS else catalog.relation_by_id(oid)
            if isinstance(relation, IndexRelation):
                yield relation.table, relation.index
            found = relation if isinstance(relation, StoredRelation | CompositeType) else None
        case kinds.TYPE if oid:
            found = catalog.parts.row_types.get(oid) or catalog.type_by_id(oid)
        case kinds.PROC if oid >= FIRST_USER_OID:
            found = catalog.routines.stored(oid)
        case kinds.NAMESPACE:
            found = catalog.schema_by_id(oid)
        case kinds.EXTENSION:
            found = catalog.extensions.get(oid)
        case kinds.AUTHID:
            found = catalog.role_by_id(oid)
        case kinds.DATABASE:
            found = next((one for one in catalog.databases() if one.id == oid), None)
        case kinds.CONSTRAINT:  # a constraint trigger shares the oid of its constraint
            yield from filter(None, [catalog.parts.constraints.get(oid) or catalog.parts.triggers.get(oid)])
        case kinds.TRIGGER:
            yield from filter(None, [catalog.parts.triggers.get(oid)])
        case kinds.POLICY:
            yield from filter(None, [policy_by_oid(catalog, oid)])
        case kinds.REWRITE:
            yield from filter(None, [rule_by_oid(catalog, oid)])
            found = view_by_rule(catalog, oid)
        case kinds.OPERATOR | kinds.CAST:
            yield from _parts_of(catalog.routines.called(), address)
        case kinds.FAMILY_OPERATOR | kinds.FAMILY_FUNCTION:
            yield from _parts_of(catalog.objects.of_kind(OperatorFamily), address)
        case kinds.PUBLISHED_TABLE | kinds.PUBLISHED_SCHEMA:
            yield from _parts_of(catalog.objects.of_kind(Publication), address)
        case kinds.DEFAULT_ACL if oid:
            yield from ((catalog.database, entry) for entry in catalog.database.default_acls[oid - 1 : oid])
        case _:
            named = catalog.objects.get(oid)
            found = named if named is not None and address_of(named) == address else None
    if found is not None:
        yield found, found


def _parts_of(holders: list[Any], address: Address) -> Iterator[tuple[Any, Any]]:
    field = kinds.BY_CATALOG[address.catalog].field
    for holder in holders:
        yield from ((holder, part) for part in getattr(holder, field) if part.oid == address.oid)


def _of_column(catalog: CatalogSnapshot, address: Address) -> Iterator[tuple[Any, Any]]:
    oid = address.oid
    relation = catalog.row_type(oid) if oid in COMPOSITE_OIDS else catalog.relations_by_id.get(oid)
    if isinstance(relation, Table) and address.catalog == kinds.CONSTRAINT:
        constraints = not_nulls(catalog, relation)
        yield from ((relation, one) for one in constraints if one.column.id == address.column)
    elif isinstance(relation, Table | View | CompositeType):
        for column in relation.columns:
            has_default = column.default is not None or column.generated is not None
            if column.id == address.column and not column.dropped and (address.catalog == kinds.CLASS or has_default):
                yield relation, column
