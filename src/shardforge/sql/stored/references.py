"""Declares which fields of descriptors (stored object definitions) hold oids, and what each oid means. PURE.

A restore or a database copy gives objects new oids. It uses `FIELDS`, the only list of these fields, to find and
replace every oid. The dependency graph (`objects.graph`) reads the same declarations, through `mentions`. A test fails
if a descriptor has a field that is neither declared here nor known to hold no oid.

Each field is declared with a *shape*: a function that traverses its value. The shape also determines what happens when
a referenced object is missing from the copy. The nearest enclosing `_some`, `_keyed` or `_optional` then omits its
value. For example, `foreign_keys` is a `_some`, so a table copied without the table that it references loses only that
foreign key. If no such shape encloses the oid, the whole object cannot be copied.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple, get_args, override

from msgspec import Struct
from msgspec.structs import replace

from shardforge.encoding.storedtypes import ROW_OIDS
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.catalog import descriptors as d
from shardforge.sql.catalog import named_objects as named
from shardforge.sql.catalog.bindings import Binding, Bindings, BoundRow, Sort
from shardforge.sql.catalog.collations import own_oid, renumbered
from shardforge.sql.catalog.expressions.form import OWN_ROW, PART, packed, unpacked
from shardforge.sql.catalog.expressions.former import renumbered_text
from shardforge.sql.catalog.extensions import Extension, InitialPrivileges
from shardforge.sql.catalog.grants import DefaultPrivileges, Grant, Membership
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.inheritance import Inheritance
from shardforge.sql.catalog.kinds import BY_STRUCT
from shardforge.sql.catalog.operator_classes import class_of
from shardforge.sql.catalog.partitioning import PartitionBound, PartitionColumn, Partitioning
from shardforge.sql.catalog.replication.descriptors import Publication, PublishedSchema, PublishedTable
from shardforge.sql.catalog.routine_parts import Aggregate, Cast, Operator, Parameter, Uses
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.catalog.usertypes import base_of
from shardforge.sql.pgdata import EXTENSION_OIDS, extensions
from shardforge.sql.types.registry import find_type


class Kind(enum.Enum):
    """The relationship between a descriptor and an oid that it holds."""

    OWN = enum.auto()
    """The object itself, or one of its parts."""
    PLACE = enum.auto()
    """The schema or database that contains the object."""
    OWNER = enum.auto()
    GRANT = enum.auto()
    """The grantee or grantor of a privilege on the object."""
    ROLE = enum.auto()
    """Any other role."""
    LINK = enum.auto()
    """An object that is altered or dropped with this one, such as a partition. A copy may link only to other copies."""
    USE = enum.auto()
    """An object that this one depends on, such as a type. A copy may use an existing object."""
    NAMED = enum.auto()
    """Like USE, but for an object that a stored query names.

    When a single table is copied, only the existing object of that name can replace it.
    """
    MENTIONED = enum.auto()
    """An object that a reg* constant references.

    The object may have been dropped, unless the same definition also references it as NAMED.
    """
    FORMER = enum.auto()
    """An object that only dropped columns and old rows used. It may have been dropped."""


ROLES: Final = frozenset({Kind.OWNER, Kind.GRANT, Kind.ROLE})

# The types of dependencies. The letters are those of pg_depend, except for the last two.
NORMAL: Final = "n"
AUTO: Final = "a"
INTERNAL: Final = "i"
MEMBER: Final = "e"
PARTITION: Final = "P"
PARTITION_TABLE: Final = "S"
REPLACEABLE: Final = "replaceable"
"""Another object can take over from the referenced one. It counts as NORMAL when DROP removes the last one."""
REQUIRED: Final = "required"
"""DROP fails unless it also removes the dependent object, even with CASCADE. pg_depend omits it."""
INDIRECT: Final = ""
"""Not a dependency, because another reference implies it or the object may be missing."""

# The letters of pg_shdepend.
OWNER: Final = "o"
GRANTEE: Final = "a"
POLICY_ROLE: Final = "r"


class Mention(NamedTuple):
    """An occurrence of the oid of an object that can be dropped."""

    kind: Kind
    oid: int
    dependency: str
    column: int
    """The referenced column, or 0."""
    path: tuple[tuple[Struct, str], ...]
    """The descriptor and the nested parts that contain the oid, outermost first, each with its field."""
    key: int
    """The key of the enclosing map entry, if there is one."""


class Reference(NamedTuple):
    """An oid in a descriptor. An array or multirange type is represented by the oid of its base type's descriptor."""

    kind: Kind
    oid: int


class MissingError(LookupError):
    """An object that a descriptor requires is missing from the copy."""

    def __init__(self, reference: Reference) -> None:
        super().__init__(reference)
        self.reference = reference


class Omission(NamedTuple):
    """A value that was omitted from a field, and the missing reference that caused it."""

    holder: Struct
    field: str
    value: object
    cause: Reference


class _Walk:
    """One pass over a descriptor."""

    copies = True

    def __init__(self, new_oid: Callable[[Reference], int | None]) -> None:
        self._new_oid = new_oid
        self._places: list[tuple[Struct, str]] = []
        self.omissions: list[Omission] = []
        self.key = 0

    @property
    def holder(self) -> Any:
        """The descriptor or part whose field is being read."""
        return self._places[-1][0]

    def oid(self, kind: Kind, oid: int, _dependency: str = NORMAL, _column: int = 0, /) -> int:
        """Map an oid to its value in the copy. Raises: MissingError."""
        if not oid:
            return 0
        if isinstance(self.holder, d.Column) and self.holder.dropped:
            kind = Kind.FORMER
        reference = Reference(kind, base_of(oid) if oid >= ROW_OIDS.start else oid)
        new = self._new_oid(reference)
        if new is None:
            raise MissingError(reference)
        return new + oid - reference.oid

    def part[S: Struct](self, old: S) -> S:
        """Map a descriptor, or a part of one, to its copy. Raises: MissingError."""
        changed = {}
        for field, shape in FIELDS[type(old)].items():
            if not (value := getattr(old, field)):
                continue
            self._places.append((old, field))
            try:
                new = shape(self, value)
            finally:
                self._places.pop()
            if new != value:
                changed[field] = new
        return replace(old, **changed) if changed else old

    def attempt(self, shape: Shape, value: object) -> Any:
        """Map a value to its copy. If a reference is missing, record an omission and return None."""
        before = len(self.omissions)
        try:
            return shape(self, value)
        except MissingError as error:
            self.omissions[before:] = [Omission(*self._places[-1], value, error.reference)]
            return None


class _Collector(_Walk):
    """A pass that only lists the mentions in a descriptor."""

    copies = False

    def __init__(self) -> None:
        super().__init__(lambda reference: reference.oid)
        self.found: list[Mention] = []

    @override
    def oid(self, kind: Kind, oid: int, dependency: str = NORMAL, column: int = 0, /) -> int:
        if (oid >= EXTENSION_OIDS.start or oid == d.PUBLIC_SCHEMA) and kind is not Kind.OWN:
            self.found.append(Mention(kind, oid, dependency, column, tuple(self._places), self.key))
        return oid

    @override
    def part[S: Struct](self, old: S) -> S:
        if not (isinstance(old, d.Column) and old.dropped):
            for field, shape in _COLLECTED[type(old)]:
                if value := getattr(old, field):
                    self._places.append((old, field))
                    shape(self, value)
                    self._places.pop()
        return old

    def bindings(self) -> Bindings | None:
        """The bindings of the definition whose field is being read."""
        return next(part.bindings for part, _ in reversed(self._places) if isinstance(part, d.View | Rule | d.Routine))


Shape = Callable[[_Walk, Any], Any]
"""Maps a field's value to its copy. It is never called with an empty value."""


def rewritten[S: Struct](found: S, new_oid: Callable[[Reference], int | None]) -> tuple[S, list[Omission]]:
    """Replace each oid by the result of `new_oid`, where None means that the object is missing from the copy.

    Returns the new descriptor, and the values that were omitted because of missing objects. Raises: MissingError.
    """
    yield_point()
    walk = _Walk(new_oid)
    return walk.part(found), walk.omissions


def pruned[S: Struct](found: S, keeps: Callable[[Reference], bool]) -> tuple[S, list[Omission]]:
    """Remove the references that `keeps` rejects. Returns the descriptor and the omissions. Raises: MissingError."""
    return rewritten(found, lambda reference: reference.oid if keeps(reference) else None)


def references(found: Struct) -> list[Reference]:
    """All oids in a descriptor or in a part of one, each once, in the order of `FIELDS`."""
    seen: dict[Reference, int] = {}
    rewritten(found, lambda reference: seen.setdefault(reference, reference.oid))
    return list(seen)


def mentions(found: Struct) -> list[Mention]:
    """The references from a descriptor to other objects. Back links and built-in objects are omitted."""
    walk = _Collector()
    walk.part(found)
    return walk.found


def base_oid(oid: int) -> int:
    """Map an array or multirange type to its base type. Any other oid is unchanged."""
    if oid in EXTENSION_OIDS and (known := find_type(oid)) is not None:
        return known.element or oid
    return base_of(oid) if oid >= ROW_OIDS.start else oid


def own_oids(found: Struct) -> list[int]:
    """The oids of an object and of its parts."""
    return [oid for kind, oid in references(found) if kind is Kind.OWN]


# ---- shapes --------------------------------------------------------------------------------------


def _oid(kind: Kind, dependency: str) -> Shape:
    return lambda walk, oid: walk.oid(kind, oid, dependency)


@dataclass(frozen=True, slots=True)
class _CopiedOnly:
    """A field that creates no dependency, and that `mentions` therefore does not read."""

    shape: Shape

    def __call__(self, walk: _Walk, value: object) -> Any:
        return self.shape(walk, value)


def _column(kind: Kind, dependency: str) -> Shape:
    """A pair of a relation's oid and a column number."""
    return lambda walk, pair: (walk.oid(kind, pair[0], dependency, pair[1]), pair[1])


def _base_type(domain_field: str) -> Shape:
    """A type that is only the base of a domain if the other field is set."""
    return lambda walk, oid: walk.oid(Kind.USE, oid, INDIRECT if getattr(walk.holder, domain_field) else NORMAL)


def _owning_column(walk: _Walk, pair: tuple[int, int]) -> Any:
    return _column(Kind.LINK, INTERNAL if walk.holder.identity else AUTO)(walk, pair)


def _of_member(walk: _Walk, oid: int) -> int:
    """An object that a member of an operator family uses. The member is dropped silently unless a class needs it."""
    return walk.oid(Kind.USE, oid, NORMAL if walk.holder.of_class else AUTO)


def _recorded(walk: _Walk, oid: int) -> int:
    """An entry in a query's list of the objects that it uses, directly or not.

    If the query has bindings, those give the direct dependencies, and this list only decides which constants count.
    """
    bindings = walk.bindings() if isinstance(walk, _Collector) else None
    is_direct = bindings is None or oid in map(base_oid, bindings.oids(Sort.CONSTANT))
    return walk.oid(Kind.NAMED, oid, NORMAL if is_direct else INDIRECT)


def _every(shape: Shape) -> Shape:
    """A tuple in which every item is required."""
    return lambda walk, items: tuple(shape(walk, item) for item in items)


def _some(shape: Shape) -> Shape:
    """A tuple from which any item may be omitted."""
    return lambda walk, items: tuple(new for item in items if (new := walk.attempt(shape, item)) is not None)


def _sparse(shape: Shape) -> Shape:
    """A tuple of hashable parts, most of which reference nothing. `mentions` skips those without a traversal."""
    return lambda walk, parts: shape(walk, parts if walk.copies else filter(_has_mentions, parts))


@lru_cache(maxsize=4096)
def _has_mentions(part: Struct) -> bool:
    return bool(mentions(part))


def _at_least_one(shape: Shape) -> Shape:
    """A tuple from which items may be omitted, but not all of them, because an empty one has another meaning."""
    return lambda walk, items: _some(shape)(walk, items) or _every(shape)(walk, items)


def _optional(shape: Shape) -> Shape:
    """An optional value. If it is omitted, the field is reset as if it had never been set."""
    return lambda walk, value: walk.attempt(shape, value) or (0 if isinstance(value, int) else None)


def _keyed(shape: Shape) -> Shape:
    """A map keyed by oids, from which any entry may be omitted."""
    return lambda walk, items: {new: items[key] for key in items if (new := walk.attempt(shape, key)) is not None}


def _values(shape: Shape) -> Shape:
    """A map whose values hold oids."""

    def mapped(walk: _Walk, items: dict[int, Any]) -> dict[int, Any]:
        made = {}
        for walk.key, value in items.items():
            made[walk.key] = shape(walk, value)
        return made

    return mapped


def _item(position: int, shape: Shape) -> Shape:
    """A tuple with an oid at one position."""
    return lambda walk, items: (*items[:position], shape(walk, items[position]), *items[position + 1 :])


def _collation(walk: _Walk, stored: str) -> str:
    return renumbered(stored, walk.oid(Kind.USE, oid)) if (oid := own_oid(stored)) else stored


def _text(walk: _Walk, stored: str) -> str:
    """Map the oids embedded in SQL text, which an earlier release or the query's author put there."""
    return renumbered_text(stored, partial(walk.oid, Kind.USE), partial(_oid(Kind.MENTIONED, INDIRECT), walk))


def _expression(walk: _Walk, text: str) -> str:
    """Map the oids in a stored expression's bindings, leaving its text unchanged.

    Unlike a query, an expression may use a copy of an object that has another name.
    """
    stored = unpacked(text)
    if stored is None:
        return _text(walk, text)

    def copied(name: Binding) -> Binding:
        is_constant = name.sort is Sort.CONSTANT
        of_type = _USE if is_constant else _FORMER
        types = tuple(oid if oid == OWN_ROW else of_type(walk, oid) for oid in name.types)
        if is_constant and name.value == PART:
            return replace(name, types=types, oid=walk.oid(Kind.MENTIONED, name.oid, INDIRECT))
        is_of_operator = name.sort is Sort.FUNCTION and not name.written
        return replace(name, types=types, oid=(_IMPLIED if is_of_operator else _USE)(walk, name.oid))

    rows = tuple(replace(row, oid=_IMPLIED(walk, row.oid)) for row in stored.bindings.rows)
    bindings = Bindings(tuple(map(copied, stored.bindings.names)), rows)
    return text if not walk.copies or bindings == stored.bindings else packed(replace(stored, bindings=bindings))


def _body(walk: _Walk, source: str) -> str:
    """A routine body. Only an SQL-standard body is rewritten. Any other is kept as its author wrote it."""
    return _text(walk, source) if walk.holder.standard_body else source


def _bound_oid(walk: _Walk, oid: int) -> int:
    is_constant = walk.holder.sort is Sort.CONSTANT
    return walk.oid(Kind.MENTIONED, oid, INDIRECT) if is_constant else walk.oid(Kind.NAMED, oid)


def _bound_type(walk: _Walk, oid: int) -> int:
    return walk.oid(Kind.FORMER, oid, NORMAL if walk.holder.sort is Sort.CONSTANT else INDIRECT)


def _index_column(walk: _Walk, column: IndexColumn) -> IndexColumn:
    """Map an index column to its copy, and report the extension of its operator class as a dependency.

    The class is stored by name and not by oid, so in a copy the extension's first oid represents it.
    """
    method = walk.holder.method
    known = class_of(method, column) if column.operator_class or method != "btree" else None
    if known is not None and known.extension:
        walk.oid(Kind.USE, extensions()[known.extension].first if walk.copies else known.oid)
    return walk.part(column)


def _storage(_: _Walk, number: object) -> object:
    """Leave a storage or index number unchanged. `OidMap.descriptor` derives the copy's numbers from the new oids."""
    return number


# ---- the fields ----------------------------------------------------------------------------------

_OWN: Final[Shape] = _CopiedOnly(_oid(Kind.OWN, INDIRECT))
_PLACE: Final = _oid(Kind.PLACE, NORMAL)
_OWNER, _GRANT, _ROLE = _oid(Kind.OWNER, OWNER), _oid(Kind.GRANT, GRANTEE), _oid(Kind.ROLE, POLICY_ROLE)
_USE, _IMPLIED, _FORMER = _oid(Kind.USE, NORMAL), _oid(Kind.USE, INDIRECT), _oid(Kind.FORMER, INDIRECT)
_LINK, _BELONGS_TO, _CLONE_OF = _oid(Kind.LINK, INDIRECT), _oid(Kind.LINK, AUTO), _oid(Kind.LINK, PARTITION)
_BACK_LINKS: Final[Shape] = _CopiedOnly(_some(_LINK))
_PART: Final[Shape] = lambda walk, part: walk.part(part)  # noqa: E731
_OBJECT: Final[dict[str, Shape]] = {"id": _OWN, "schema_id": _PLACE, "owner": _OWNER}
_SECURABLE: Final[dict[str, Shape]] = _OBJECT | {"acl": _some(_PART)}
_RELATION: Final[dict[str, Shape]] = _SECURABLE | {
    "type_oid": _OWN,
    "array_type_oid": _OWN,
    "columns": _sparse(_every(_PART)),
    "column_acls": _values(_some(_PART)),
    "triggers": _some(_PART),
    "rules": _some(_PART),
}
_KEY_COLUMN: Final[dict[str, Shape]] = {"expression": _expression, "type_oid": _IMPLIED, "collation": _collation}
_QUERY: Final[dict[str, Shape]] = {
    "depends_on": _every(_recorded),
    "depends_on_columns": _every(_column(Kind.NAMED, NORMAL)),
    "depends_on_types": _every(_recorded),
    "bindings": _PART,
}
QUERY_FIELDS: Final = frozenset({*_QUERY, "depends_on_routines"})
"""The fields of a view that hold the references of its query."""

FIELDS: Final[Mapping[type, Mapping[str, Shape]]] = {
    d.Table: _RELATION
    | {
        "storage_id": _storage,
        "readable_from": _storage,
        "layouts": _CopiedOnly(_every(_every(_item(1, _FORMER)))),
        "indexes": _sparse(_some(_PART)),
        "checks": _sparse(_some(_PART)),
        "foreign_keys": _some(_PART),
        "referenced_by": _BACK_LINKS,
        "query": _optional(_PART),
        "partitioning": _PART,
        "partitions": _BACK_LINKS,
        "bound": _optional(_PART),
        "inheritance": _PART,
        "policies": _some(_PART),
        "of_type": _USE,
    },
    d.Column: {
        "type_oid": _base_type("domain"),
        "domain": _USE,
        "collation": _collation,
        "default": _optional(_expression),
        "generated": _expression,
    },
    Index: {
        "id": _OWN,
        "constraint_oid": _OWN,
        "number": _storage,
        "columns": _every(_index_column),
        "predicate": _expression,
        "exclusion": _every(_IMPLIED),
        "parent": _optional(_CLONE_OF),
    },
    IndexColumn: _KEY_COLUMN,
    d.Check: {"oid": _OWN, "expression": _expression},
    ForeignKey: {"oid": _OWN, "target": _LINK, "parent": _optional(_CLONE_OF)},
    d.Trigger: {
        "oid": _OWN,
        "routine": _USE,
        "condition": _expression,
        "constraint_table": _optional(_BELONGS_TO),
        "parent": _optional(_CLONE_OF),
    },
    d.Policy: {"oid": _OWN, "roles": _at_least_one(_ROLE), "using": _PART, "check": _PART},
    Rule: _QUERY | {"oid": _OWN, "condition": _CopiedOnly(_text), "actions": _CopiedOnly(_every(_text))},
    Bindings: {"names": _every(_PART), "rows": _every(_PART)},
    Binding: {"oid": _bound_oid, "types": _every(_bound_type)},
    BoundRow: {"oid": _oid(Kind.NAMED, INDIRECT)},
    Partitioning: {"columns": _every(_PART)},
    PartitionColumn: _KEY_COLUMN | {"own_class": _USE, "hash_function": _oid(Kind.USE, REQUIRED)},
    PartitionBound: {"parent": _BELONGS_TO},
    Inheritance: {
        "parents": _some(_oid(Kind.LINK, NORMAL)),
        "children": _BACK_LINKS,
        "checks": _CopiedOnly(_keyed(_LINK)),
    },
    d.View: _RELATION | _QUERY | {"query": _CopiedOnly(_text), "depends_on_routines": _every(_recorded)},
    d.Sequence: _SECURABLE | {"storage_id": _storage, "owned_by": _optional(_owning_column)},
    d.Enum: _SECURABLE | {"labels": _CopiedOnly(_every(_PART))},
    d.EnumLabel: {"id": _OWN},
    d.Domain: _SECURABLE
    | {
        "type_oid": _base_type("parent"),
        "parent": _USE,
        "collation": _collation,
        "default": _expression,
        "checks": _every(_PART),
        "constraint_comments": _CopiedOnly(_keyed(_LINK)),
    },
    d.RangeType: _SECURABLE | {"subtype": _USE, "difference": _USE},
    d.CompositeType: _SECURABLE | {"columns": _every(_PART)},
    Extension: _OBJECT
    | {
        "members": _BACK_LINKS,
        "dumped": _CopiedOnly(_some(_item(0, _LINK))),
        "privileges": _CopiedOnly(_some(_PART)),
        "function_acls": _values(_some(_PART)),
    },
    InitialPrivileges: {"oid": _LINK, "acl": _some(_PART)},
    d.Routine: _SECURABLE
    | {
        "source": _CopiedOnly(_body),
        "parameters": _every(_PART),
        "result_type": _base_type("result_domain"),
        "result_domain": _USE,
        "aggregate": _PART,
        "uses": _PART,
        "bindings": _PART,
        "operators": _some(_PART),
        "casts": _some(_PART),
    },
    Parameter: {"type_oid": _base_type("domain"), "domain": _USE, "default": _expression},
    Aggregate: {"transition": _USE, "state_type": _USE, "final": _USE},
    Uses: {"relations": _every(_recorded), "columns": _every(_column(Kind.NAMED, NORMAL)), "others": _every(_recorded)},
    Operator: {"oid": _OWN, "schema_id": _PLACE, "owner": _OWNER, "left": _USE, "right": _USE},
    Cast: {"oid": _OWN, "source": _USE, "target": _USE},
    # The default for a named object. The entries below replace it.
    **{struct: _OBJECT | dict.fromkeys(BY_STRUCT[struct].uses, _USE) for struct in get_args(named.NamedObject)},
    named.SearchConfiguration: _OBJECT | {"mappings": _every(_PART)},
    named.SearchMapping: {"dictionaries": _every(_USE)},
    named.ExtendedStatistics: _OBJECT | {"table": _LINK, "expressions": _every(_expression)},
    named.OperatorFamily: _OBJECT | {"members": _some(_PART)},
    named.FamilyMember: {"oid": _OWN}
    | dict.fromkeys(("left", "right", "target", "sort_family"), _of_member)
    | {"of_class": _oid(Kind.USE, INTERNAL)},
    named.OperatorClass: _OBJECT | {"family": _oid(Kind.USE, AUTO), "type_oid": _USE},
    Publication: _OBJECT | {"tables": _some(_PART), "schemas": _some(_PART)},
    PublishedTable: {"oid": _OWN, "table": _BELONGS_TO, "condition": _expression},
    PublishedSchema: {"oid": _OWN, "schema": _oid(Kind.PLACE, AUTO)},
    d.Schema: {"id": _OWN, "database_id": _CopiedOnly(_PLACE), "owner": _OWNER, "acl": _some(_PART)},
    d.Database: {
        "id": _OWN,
        "owner": _OWNER,
        "acl": _some(_PART),
        "default_acls": _some(_PART),
        "settings": _CopiedOnly(_keyed(_ROLE)),
    },
    DefaultPrivileges: {"role": _oid(Kind.ROLE, OWNER), "schema": _oid(Kind.PLACE, AUTO), "acl": _some(_PART)},
    Grant: {"grantee": _GRANT, "grantor": _GRANT},
    d.Role: {"id": _OWN, "member_of": _some(_ROLE), "admin_of": _some(_ROLE), "memberships": _some(_PART)},
    Membership: {"role": _ROLE},
}
_COLLECTED: Final = {
    struct: [(field, shape) for field, shape in shapes.items() if not isinstance(shape, _CopiedOnly)]
    for struct, shapes in FIELDS.items()
}
