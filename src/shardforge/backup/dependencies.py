"""Resolves the dependencies of restored tables: types, functions, collations, sequences and queried relations.

`table_copy` uses this when a single table is restored into an existing database. It calls `has` to check whether a
reference can be kept, and `provide` to satisfy all references of a restored object.

A *namesake* is an existing (*living*) object with the same name and kind as an object in the backup. If the namesake
still has the same meaning, it is *lent* to the restored tables, which means that they use it. Otherwise the backup's
object is restored too, under another name if necessary. Only relations and extensions cannot be restored that way.

PURE.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import partial
from itertools import product
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from shardforge.backup.names import InSchema, Names, Object, described
from shardforge.backup.omissions import Notices, Omitted
from shardforge.sql.bind import BindEnvironment
from shardforge.sql.catalog.descriptors import (
    FIRST_USER_OID,
    Column,
    CompositeType,
    Domain,
    Enum,
    RangeType,
    Routine,
    RowType,
    Schema,
    Sequence,
    Table,
    View,
    fields_of,
)
from shardforge.sql.catalog.expressions.contexts import (
    ExpressionContext,
    all_expressions_of,
    expressions_of,
    with_expressions,
)
from shardforge.sql.catalog.expressions.form import unpacked
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.named_objects import FamilyMember, OperatorFamily
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.system_domains import INFORMATION_DOMAINS
from shardforge.sql.catalog.typenames import type_below
from shardforge.sql.pgdata import EXTENSION_OIDS, extension_of
from shardforge.sql.stored.expressions import are_alike
from shardforge.sql.stored.references import Kind, MissingError, Reference, references, rewritten

_SYSTEM_DOMAINS: Final = frozenset(domain.id for domain in INFORMATION_DOMAINS)
_NO_NAMESAKE: Final = -4
"""The placeholder for a missing object in a comparison. No type has this oid or one of the next three."""
_ROUTINE_FIELDS: Final = (
    "kind language source library parameters result_type result_domain returns_set strict volatility settings aggregate"
).split()
"""The fields that determine what a routine returns."""
_IGNORED_FIELDS: Final = frozenset({"id", "schema_id", "owner", "version", "comment"})


def is_built_in(oid: int) -> bool:
    """Whether every database has the object with this oid."""
    return (oid < FIRST_USER_OID and oid not in EXTENSION_OIDS) or oid in _SYSTEM_DOMAINS


class Dependencies:
    """Decides which object satisfies each reference of the restored objects. All oids are those of the backup."""

    def __init__(
        self,
        snapshot: CatalogSnapshot,
        names: Names,
        holders: Mapping[int, Object],
        own: Collection[int],
        renamed: Collection[int],
    ) -> None:
        """`holders` maps each oid to its object in the backup. The oids in `own` are restored, some as `renamed`."""
        self._snapshot = snapshot
        self._names = names
        self._objects_by_oid = holders
        self._own = own
        self._renamed = renamed
        self._restorable: dict[int, bool] = {}
        self._lendable: dict[int, bool] = {}
        self.made: dict[int, Object] = {}
        """The dependencies that are restored with the tables, under their new names."""
        self.lent: dict[int, int] = {}
        """Maps the oids of lent objects to their oids in the target database."""
        self.namesakes: dict[int, int] = {}
        """Maps the oids of the objects that stored queries refer to by name to their oids in the target database."""
        self.notices: Notices = {}

    def has(self, reference: Reference) -> bool:
        """Whether the target database will have the referenced object, so that a restored object can keep it."""
        kind, oid = reference
        if kind is Kind.LINK:
            return oid in self._own
        if kind not in (Kind.USE, Kind.NAMED) or is_built_in(oid):
            return True
        if oid in self._own:
            return kind is Kind.USE or oid not in self._renamed
        if oid not in self._objects_by_oid:
            return oid in EXTENSION_OIDS and self._snapshot.has_type(oid)
        found = self._objects_by_oid[oid]
        if kind is Kind.USE and isinstance(found, Routine) and oid != found.id:  # an operator is not restored
            return self._can_lend(oid) and self.namesake(oid) is not None
        if kind is Kind.USE:
            return self._can_lend(oid) or self._can_restore(oid)
        if self.namesake(oid) is not None:
            return self._works_with_namesake(oid)
        if isinstance(found, Schema) or (isinstance(found, Routine) and (found.operators or found.casts)):
            return False  # the query may call the function through an operator, which is not restored
        return self._names.is_free(self._with_namesake_oids(found), found.name) and self._can_restore(oid)

    def describe(self, oid: int) -> str:
        """Describe a missing object for use in a message."""
        if oid in EXTENSION_OIDS:
            return f'extension "{extension_of(oid)}"'
        found = self._objects_by_oid.get(oid)
        if isinstance(found, Table | View) and oid == found.type_oid:
            return f'the row type of "{found.name}" as it was then'
        return "an object that had already been dropped" if found is None else f"{described(found)} as it was then"

    def provide(self, user: Object) -> None:
        """Lend or restore everything that an object uses. Raises MissingError for an unsatisfiable reference."""
        for reference in references(user):
            kind, oid = reference
            if oid in self._own:
                continue
            if not self.has(reference):
                raise MissingError(reference)
            if kind not in (Kind.PLACE, Kind.USE, Kind.NAMED, Kind.MENTIONED) or oid not in self._objects_by_oid:
                continue
            if kind in (Kind.NAMED, Kind.MENTIONED) and (namesake := self.namesake(oid)) is not None:
                self.namesakes[oid] = namesake
            elif kind is Kind.MENTIONED:
                continue
            elif self._can_lend(oid):
                self.lent[oid] = self.namesake(oid) or oid
            elif oid not in self.made:
                self._restore(self._objects_by_oid[oid])

    def _restore(self, old: Object) -> None:
        new = _standalone(old)
        if not isinstance(new, Schema):
            new = replace(new, name=self._names.take(self._with_namesake_oids(new), new.name))
        if isinstance(new, RangeType):
            new = replace(new, multirange=self._names.take(new, new.multirange))
        if new.name == old.name:
            self.notices[f"{described(old)} is restored too"] = None
        else:
            self.notices[f'{described(old)} has changed: the backup\'s version is restored as "{new.name}"'] = (
                Omitted.NAMES
            )
        self.made[old.id] = new
        self.provide(new)

    def _can_restore(self, oid: int) -> bool:
        if oid not in self._restorable:
            found = self._objects_by_oid[oid]
            self._restorable[oid] = not isinstance(found, Table | View | Extension)  # breaks dependency cycles
            self._restorable[oid] = self._restorable[oid] and all(map(self.has, references(_standalone(found))))
        return self._restorable[oid]

    # ---- comparing with existing objects ---------------------------------------------------------

    def _can_lend(self, oid: int) -> bool:
        """Whether an object and everything that it is composed of have equivalent namesakes."""
        if oid not in self._lendable:
            seen, pending = {oid}, [oid]
            while pending and self._has_equivalent(pending[-1]):
                dependencies = self._dependencies_of(pending.pop()) - seen
                seen |= dependencies
                pending += dependencies
            self._lendable[oid] = not pending
        return self._lendable[oid]

    def _dependencies_of(self, oid: int) -> set[int]:
        """Return the oids of the backup's objects that an object's meaning depends on."""
        found = self._objects_by_oid[oid]
        if not isinstance(found, Table | View):
            used = {other for kind, other in references(_standalone(found)) if kind is Kind.USE}
        elif oid == found.type_oid:
            used = set().union(*(type_below(column.type_oid) for column in fields_of(found)))
        else:
            used = set()
        return {other for other in used if other in self._objects_by_oid and not is_built_in(other)}

    def _has_equivalent(self, oid: int) -> bool:
        """Whether an object's namesake is equivalent: it accepts all the same values, or returns the same results."""
        found = self._objects_by_oid[oid]
        if oid in self._own or self.namesake(oid) is None:
            return False
        if isinstance(found, Schema | Sequence) or (isinstance(found, Table | View) and oid != found.type_oid):
            return True
        old = self._with_namesake_oids(found)
        known = self._names.living(old, old.name)
        if isinstance(old, Domain | Routine) and isinstance(known, Domain | Routine) and not _lacks_namesake(old):
            old = with_expressions(old, self._snapshot, partial(self._existing_spelling, known))
        if isinstance(found, RowType) and isinstance(known, RowType) and not self._field_numbers_match(found, known):
            return False
        return _can_substitute(old, known)

    def _existing_spelling(self, existing: Domain | Routine, text: str, context: ExpressionContext) -> str:
        """Return the existing object's spelling of the expression `text`, or `text` if it has no equivalent one.

        Another author or release may have spelled the same expression differently.
        """
        env = BindEnvironment(self._snapshot, ())
        return next((one for one in sorted(expressions_of(existing)) if are_alike(env, context, text, one)), text)

    def _field_numbers_match(self, old: RowType, existing: RowType) -> bool:
        """Whether the expressions that refer to a type's fields by number would also work with the existing type."""
        if [one.id for one in fields_of(old)] == [one.id for one in fields_of(existing)]:
            return True
        expressions = (unpacked(text) for user in self._objects_by_oid.values() for text in all_expressions_of(user))
        return all(row.oid != old.id for stored in expressions if stored for row in stored.bindings.rows)

    def _works_with_namesake(self, oid: int) -> bool:
        """Whether a stored query works with the namesake of an object."""
        found = self._objects_by_oid[oid]
        if isinstance(found, Routine):
            routine = self._with_namesake_oids(found)
            existing = self._names.living(routine, routine.name)
            return isinstance(existing, Routine) and existing.result_type == routine.result_type
        if isinstance(found, Table | View) and oid == found.id:
            existing = self._names.living(found, found.name)
            assert isinstance(existing, Table | View), "it has a namesake"
            old_fields, existing_fields = fields_of(self._with_namesake_oids(found)), fields_of(existing)
            return [_column(one) for one in old_fields] == [_column(one) for one in existing_fields[: len(old_fields)]]
        if isinstance(found, CompositeType):  # bindings refer to its attributes by number
            existing = self._names.living(found, found.name)
            assert isinstance(existing, CompositeType), "it has a namesake"
            return self._can_lend(oid) and [one.id for one in found.columns] == [one.id for one in existing.columns]
        return self._can_lend(oid)

    def namesake(self, oid: int) -> int | None:
        """Return the oid of the existing object with the same name and kind, if any."""
        found = self._objects_by_oid[oid]
        if isinstance(found, Schema):
            schema = self._names.schema(oid)
            return None if schema is None else schema.id
        if isinstance(found, Routine):
            found = replace(found, parameters=tuple(map(self._with_namesake_oids, found.parameters)))
        existing = self._names.living(found, found.name)
        if existing is None or type(existing) is not type(found) or existing.name != found.name:
            return None
        if oid == found.id:
            return existing.id
        if isinstance(found, Table | View) and isinstance(existing, Table | View) and oid == found.type_oid:
            return existing.type_oid
        if isinstance(found, Routine) and isinstance(existing, Routine):
            symbol = next((operator.name for operator in found.operators if operator.oid == oid), None)
            return next((operator.oid for operator in existing.operators if operator.name == symbol), None)
        if isinstance(found, Table) and isinstance(existing, Table):
            for old, new in product(found.indexes, existing.indexes):
                if old.name == new.name and oid in (old.id, old.constraint_oid):
                    return new.id if oid == old.id else new.constraint_oid or None
        return None

    def _with_namesake_oids[S: Struct](self, found: S) -> S:
        """Return an object, or a part of one, with its references rewritten to the oids of their namesakes."""

        def new_oid(reference: Reference) -> int:
            kind, oid = reference
            is_used = kind in (Kind.USE, Kind.FORMER, Kind.NAMED, Kind.MENTIONED)
            if not is_used or oid not in self._objects_by_oid or is_built_in(oid):
                return oid
            if isinstance(self._objects_by_oid[oid], Routine) and not isinstance(found, InSchema):
                return oid  # a parameter's default is not part of the signature, and may call its own routine
            return self.namesake(oid) or _NO_NAMESAKE

        return rewritten(found, new_oid)[0]


def _lacks_namesake(living: Object) -> bool:
    return any(oid < 0 for _, oid in references(living))


def _standalone(found: Object) -> Object:
    """Return an object without the parts that would affect other objects or statements in the target database."""
    if isinstance(found, Routine):
        return replace(found, operators=(), casts=())
    if isinstance(found, OperatorFamily):
        return replace(found, members=_members(found))
    if isinstance(found, Sequence):
        return replace(found, owned_by=None, identity=False)
    return replace(found, extension="") if isinstance(found, Domain) else found


def _can_substitute(old: InSchema, known: object) -> bool:
    """Whether an existing object can substitute for `old`, whose references are already mapped to existing oids."""
    if isinstance(old, Enum) and isinstance(known, Enum):
        return {(one.name, one.order) for one in old.labels} <= {(one.name, one.order) for one in known.labels}
    if isinstance(old, OperatorFamily) and isinstance(known, OperatorFamily):
        return {(one.slot, one.target) for one in _members(old)} <= {(one.slot, one.target) for one in known.members}
    if isinstance(old, RangeType) and isinstance(known, RangeType):
        return old.subtype == known.subtype
    if isinstance(old, Domain) and isinstance(known, Domain):
        return meaning_of(old) == meaning_of(known)
    if isinstance(old, Table | View | CompositeType) and isinstance(known, Table | View | CompositeType):
        return meaning_of(old) == meaning_of(known)
    if isinstance(old, Routine) and isinstance(known, Routine) and old.bindings and old.bindings != known.bindings:
        return False
    fields = _ROUTINE_FIELDS if isinstance(old, Routine) else set(old.__struct_fields__) - _IGNORED_FIELDS
    return all(getattr(old, field) == getattr(known, field) for field in fields)


def _members(family: OperatorFamily) -> tuple[FamilyMember, ...]:
    """Return the members of a family, except for user-defined operators, which are not restored."""
    return tuple(one for one in family.members if one.kind == "function" or 0 < one.target < FIRST_USER_OID)


def meaning_of(found: Domain | RowType) -> list[object]:
    """Return the parts of a type's definition that determine which stored values are valid, and what they mean."""
    if isinstance(found, Domain):
        checks = sorted({check.expression for check in found.checks})
        return [found.type_oid, found.typmod, found.parent, found.not_null, found.collation, checks]
    return [(one.name, one.type_oid, one.typmod, one.domain, one.collation) for one in fields_of(found)]


def _column(column: Column) -> tuple[object, ...]:
    return column.id, column.name, column.type_oid
