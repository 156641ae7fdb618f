"""Decides whether a cached plan for one tenant (the *model*) can be copied for another tenant.

A tenant is a schema or role whose tables have the same definitions as another's. For example, a plan that reads
`acme.orders` may be reused for `beta.orders`. `Pattern.match` replays the model's catalog lookups for the new tenant,
and pairs up the results.

A plan is determined by its text, its settings and the results of its catalog lookups. It is therefore valid for another
tenant if each lookup, repeated with that tenant's names and oids, returns:
- nothing, where the model's lookup found nothing;
- a relation of the same shape (definition without oids and schema name), where the model found one in its own schema;
- an enum with the same labels, where the model found one in its own schema;
- otherwise the identical object, which must not refer to either schema.

The mapping from the model's oids to the tenant's (their *partners*) must be one-to-one. Any other kind of lookup makes
the match fail.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Any, Final, NamedTuple

import msgspec

from shardforge.encoding.storedtypes import ENUM_OIDS
from shardforge.sql.catalog.bindings import Sort
from shardforge.sql.catalog.descriptors import (
    FIRST_USER_OID,
    Database,
    Enum,
    Role,
    Routine,
    Schema,
    Sequence,
    Table,
    View,
)
from shardforge.sql.catalog.expressions.contexts import all_expressions_of
from shardforge.sql.catalog.expressions.form import unpacked
from shardforge.sql.catalog.kinds import StoredRelation
from shardforge.sql.catalog.named_objects import NamedObjects
from shardforge.sql.catalog.policies import limited_by, policies_for
from shardforge.sql.catalog.replication.publishing import publications, published, refusals
from shardforge.sql.catalog.routines import Known
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.plan.rebinding import NotRebindableError
from shardforge.sql.session.plan_cache.dependencies import MAP_OF, Dependencies
from shardforge.sql.session.plan_cache.tenants.mentions import enums_in, may_resolve_oid, mentions
from shardforge.sql.session.plan_cache.tenants.shapes import Shape, shape_of
from shardforge.sql.statistics.differences import are_alike, outdates_plans
from shardforge.sql.stored.references import Kind, references
from shardforge.sql.types import oids

type ShapeOf = Callable[[StoredRelation, str], Shape | None]

_BY_SCHEMA_AND_NAME: Final = ("_by_name", "user_types._named")
_BY_OID: Final = ("_schemas", "_relations", "_indexes", "_row_types", "user_types._by_id", "user_types._committed")
_OF_ALL_TENANTS: Final = ("_role", "_database", "routines.")
"""Name prefixes of the maps whose keys are the same for all tenants."""
_NUMBERED_TYPES: Final = (oids.REGCLASS, oids.REGTYPE, oids.REGNAMESPACE)
_QUOTED_NUMBER: Final = re.compile(r"'(\d{1,10})'")


class Match(NamedTuple):
    """A tenant's counterparts of a model's tables and oids, and the lookups that found them."""

    tables: dict[int, Table]
    oids: dict[int, int]
    dependencies: Dependencies


class Pattern:
    """A model's lookups, with one schema treated as the tenant. Raises NotRebindableError if no tenant can match."""

    def __init__(self, model: Dependencies, schema: str, catalog: CatalogSnapshot) -> None:
        """`schema` is empty if the tenants differ only by role. `catalog` is used to find the enums in that schema."""
        if not model.complete or not all(name.startswith(_OF_ALL_TENANTS) for name in model.listed):
            raise NotRebindableError
        self._model = model
        self._name = schema
        found = model.entries.get(("_schema_names", schema))
        self._schema: int = found.id if isinstance(found, Schema) else 0
        self._shapes: dict[int, Shape] = {}
        self._fixed: dict[int, int] = {}
        """The oids that must map to themselves."""
        self.replaced: dict[int, Table] = {}
        self.kept: dict[int, Table] = {}
        self.numbers: set[int] = {self._schema} - {0}
        """All oids and storage numbers that may differ for another tenant."""
        self._routine_schemas: set[int] = set()
        """The schemas of all routines that a name could have resolved to."""
        self.enums: set[int] = set()
        """The oids of the tenant's own enums and of their array types."""
        for (name, _), result in model.entries.items():
            if not (
                name == "_schema_names" or name in _BY_SCHEMA_AND_NAME + _BY_OID or name.startswith(_OF_ALL_TENANTS)
            ):
                raise NotRebindableError
            self._note(result)
        for name, listed in model.listed.items():
            if name.startswith("routines."):
                self._note(list(listed.values()))  # type: ignore[attr-defined]
        for oid in [oid for oid in self.numbers if oid in ENUM_OIDS]:
            enum = catalog.enum_by_id(oid & ~1)
            if oid in self.enums or (enum is not None and enum.schema_id == self._schema):
                self.enums.add(oid)
            else:
                self.numbers.remove(oid)
                self._fixed[oid] = oid
        self._keys = sorted(key.oid for table in (self.replaced | self.kept).values() for key in table.foreign_keys)

    def _note(self, answer: object) -> None:
        if isinstance(answer, (Table, View, Sequence)) and answer.schema_id == self._schema:
            self._note_tenant_relation(answer)
        elif isinstance(answer, Enum) and answer.schema_id == self._schema:
            self.enums.update((answer.id, answer.id + 1))
            self.numbers.update((answer.id, answer.id + 1))
        elif isinstance(answer, int) and answer in ENUM_OIDS:
            self.numbers.update((answer & ~1, answer | 1))
        elif isinstance(answer, Known):
            self._routine_schemas.add(answer.routine.schema_id)
            self._note(answer.routine)
        elif isinstance(answer, (list, tuple)):
            for one in answer:
                self._note(one)
        elif isinstance(answer, Schema):
            if answer.id != self._schema:
                self._fixed[answer.id] = answer.id
        elif isinstance(answer, msgspec.Struct) and not isinstance(answer, (Role, Database)):
            self._note_common(answer)
        elif answer is not None and not isinstance(answer, (int, Role, Database)):
            raise NotRebindableError

    def _note_tenant_relation(self, relation: StoredRelation) -> None:
        shape = self._shapes.get(relation.id) or shape_of(relation, self._name)
        if shape is None:
            raise NotRebindableError
        self._shapes[relation.id] = shape
        self.numbers.update(shape.oids)
        if isinstance(relation, Table):
            self.replaced[relation.id] = relation
            stored = [relation.storage_id, *(index.number for index in relation.indexes)]
            self.numbers.update(number for number in stored if number >= FIRST_USER_OID)

    def _note_common(self, descriptor: Any) -> None:
        """Record an object that all tenants share, and check that it does not refer to any one of them."""
        fixed = [getattr(descriptor, "id", 0)]
        if isinstance(descriptor, Table):
            self.kept[descriptor.id] = descriptor
            fixed += [key.target for key in descriptor.foreign_keys]
        if self._name:
            if getattr(descriptor, "schema_id", None) == self._schema:
                raise NotRebindableError
            if isinstance(descriptor, Routine) and descriptor.language == "sql" and may_resolve_oid(descriptor.source):
                raise NotRebindableError  # its body may be inlined into the plan
            if isinstance(descriptor, Table | View | Routine):
                fixed += [oid for kind, oid in references(descriptor) if kind in (Kind.NAMED, Kind.MENTIONED)]
            expressions = {text: stored for text in all_expressions_of(descriptor) if (stored := unpacked(text))}
            for name in (name for stored in expressions.values() for name in stored.bindings.names):
                if name.sort is Sort.CONSTANT and name.oid and name.types != (oids.REGCLASS,):
                    raise NotRebindableError
                fixed += [name.oid] if name.sort is Sort.CONSTANT and name.oid else []
                fixed += [oid & ~1 for oid in (name.oid, *name.types) if oid in ENUM_OIDS]
            for value in _values_in(msgspec.to_builtins(descriptor)):
                if isinstance(value, str):
                    if value in expressions:
                        value = expressions[value].text
                    if mentions(value, self._name) or "::reg" in value.replace("'::regclass)", ""):
                        raise NotRebindableError
                    fixed += map(int, _QUOTED_NUMBER.findall(value))
                    fixed += enums_in(value)
                elif isinstance(value, int) and value in ENUM_OIDS:
                    fixed.append(value & ~1)
                elif value in _NUMBERED_TYPES:
                    raise NotRebindableError
        self._fixed.update({oid: oid for oid in fixed})

    def match(self, catalog: CatalogSnapshot, scope: tuple[object, ...], schema: str, shapes: ShapeOf) -> Match | None:
        """Pair the model's objects with those of the tenant that owns this schema.

        Returns None if they do not match.
        """
        model, own = self._model, catalog.schema_by_name(schema) if schema else None
        if not model.has_same_sets(catalog) or (self._schema and own is None):
            return None
        made = Match({}, dict(self._fixed), Dependencies(catalog, scope))
        if own is not None and self._schema:
            homes = (self._schema, own.id)
            if not self._routine_schemas.isdisjoint(homes) or not _homes_of(catalog.objects).isdisjoint(homes):
                return None
            if catalog.extensions.inside(homes):
                return None
            made.oids[self._schema] = own.id
        for name, listed in model.listed.items():
            now = made.dependencies.listed[name] = MAP_OF[name](catalog)
            if now is not listed and now != listed:
                return None
        for (name, key), known in model.entries.items():
            own_key = self._own_key(catalog, name, key, known, schema, made)
            answer = made.dependencies.entries[name, own_key] = MAP_OF[name](catalog).get(own_key)
            if not self._pair(known, answer, schema, shapes, made):
                return None
        made.dependencies.names = model.names
        keys = [made.oids.get(oid, oid) for oid in self._keys]  # foreign key actions run in oid order
        if len(set(made.oids.values())) < len(made.oids) or keys != sorted(keys):
            return None
        if self.enums and not self._has_free_enums(catalog, made):
            return None
        return made if self._has_similar_statistics(catalog, made) and self._is_published_alike(catalog, made) else None

    def _own_key(self, catalog: CatalogSnapshot, name: str, key: Any, known: object, schema: str, made: Match) -> Any:
        if name == "_schema_names":
            return schema if key == self._name else key
        if name in _BY_SCHEMA_AND_NAME:
            return made.oids.get(key[0], key[0]), key[1]
        if name not in _BY_OID:
            return key
        if isinstance(known, Sequence) and known.identity and known.owned_by and known.owned_by[0] in made.tables:
            sequence = catalog.identity_sequence(made.oids[known.owned_by[0]], known.owned_by[1])
            return 0 if sequence is None else sequence.id
        return made.oids.get(key, key)

    def _pair(self, known: Any, answer: Any, schema: str, shapes: ShapeOf, made: Match) -> bool:
        if isinstance(known, Schema):
            return (
                isinstance(answer, Schema) and made.oids[known.id] == answer.id and answer.name in (known.name, schema)
            )
        if isinstance(known, Enum) and known.id in self.enums:
            is_own = isinstance(answer, Enum) and answer.schema_id == made.oids[self._schema]
            return is_own and _labels(answer) == _labels(known) and _pair_enums(known.id, answer.id, made)
        if isinstance(known, int) and known in self.enums:
            return isinstance(answer, int) and answer in ENUM_OIDS and _pair_enums(known, answer, made)
        if not isinstance(known, (Table, View, Sequence)) or known.id not in self._shapes:
            return answer is known
        if type(answer) is not type(known) or answer.schema_id != made.oids[self._schema]:
            return False
        if known.id in made.tables:
            return made.tables[known.id] is answer
        wanted, shape = self._shapes[known.id], shapes(answer, schema)
        if shape is None or shape.digest != wanted.digest:
            return False
        if isinstance(answer, Table):
            made.tables[known.id] = answer
        partner = made.oids.setdefault
        return all(partner(oid, own) == own for oid, own in zip(wanted.oids, shape.oids, strict=True))

    def _has_free_enums(self, catalog: CatalogSnapshot, mapping: Match) -> bool:
        """Whether each of the model's enums has a partner, and no cast involves any of these enums or partners.

        The model's lookups cover only the casts of its own enums, so they cannot show that a partner has no cast.
        """
        if not self.enums <= mapping.oids.keys():
            return False
        casts = mapping.dependencies.listed["routines.casts"] = catalog.routines.casts
        both = self.enums | {mapping.oids[oid] for oid in self.enums}
        return all(both.isdisjoint(types) for types in casts)

    def _has_similar_statistics(self, catalog: CatalogSnapshot, mapping: Match) -> bool:
        for table, known in self._model.statistics.values():
            own = mapping.tables.get(table.id, table)
            found = catalog.statistics_of(own)
            mapping.dependencies.statistics[own.id] = own, found
            if outdates_plans(known, found) if own is table else not are_alike(table, known, own, found):
                return False
        return True

    def _is_published_alike(self, catalog: CatalogSnapshot, mapping: Match) -> bool:
        all_publications = publications(catalog)
        for oid, tenant_table in mapping.tables.items() if all_publications else ():
            table = self.replaced[oid]
            if any(published(catalog, one, table) != published(catalog, one, tenant_table) for one in all_publications):
                return False
            if refusals(catalog, table) or refusals(catalog, tenant_table):
                return False
        return True


def _labels(enum: Enum) -> list[tuple[str, float]]:
    """Return the labels with their `order`, which is the value that a plan stores for a label."""
    return [(label.name, label.order) for label in enum.labels]


def _pair_enums(oid: int, own: int, mapping: Match) -> bool:
    """Pair two enums and their array types, given the oids of either."""
    partner = mapping.oids.setdefault
    return oid % 2 == own % 2 and partner(oid, own) == own and partner(oid ^ 1, own ^ 1) == own ^ 1


def applying_policies(catalog: CatalogSnapshot, read: Dependencies, user: Callable[[], Role]) -> list[object]:
    """List the policies that apply, for each row-security table in a plan and each role that it is read as.

    The plan contains the conditions of these policies, so a model and its copy must have the same list.
    """
    results = read.entries.values()
    tables = {one.id: one for one in results if isinstance(one, Table) and one.row_security}
    if not tables:
        return []
    owners = dict.fromkeys(one.owner for one in results if isinstance(one, View))
    roles = [user(), *map(catalog.role_by_id, owners)]
    found: list[object] = []
    for table in tables.values():
        for role in roles:
            access = limited_by(catalog, table, role)
            groups = [] if access is None else [g for command in "rawd" for g in policies_for(table, access, command)]
            found.append([[policy.name for policy in group] for group in groups])
    return found


@lru_cache(maxsize=8)
def _homes_of(objects: NamedObjects) -> frozenset[int]:
    """Return the schemas that contain collations, dictionaries or similar objects, whose lookups are not recorded."""
    return frozenset(one.schema_id for one in objects)


def _values_in(value: Any) -> Iterator[object]:
    if isinstance(value, (dict, list, tuple)):
        for part in value.values() if isinstance(value, dict) else value:
            yield from _values_in(part)
    else:
        yield value
