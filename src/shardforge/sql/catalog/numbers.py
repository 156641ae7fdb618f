"""Gives restored or copied objects new oids, in descriptors and in stored text, since the old oids may be taken.

Only `renumber` waits, for new oids. `copied_pairs` does the same for keys and rows.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Protocol, TypeVar

from msgspec.structs import replace

from shardforge.encoding.storedtypes import COMPOSITE_OIDS, ENUM_OIDS, RANGE_OIDS, ROW_OIDS, range_type_oid, subtype_of
from shardforge.ids import TableId
from shardforge.sql.catalog.collations import own_oid, renumbered
from shardforge.sql.catalog.descriptors import (
    DOMAIN_OIDS,
    FIRST_USER_OID,
    Check,
    Column,
    CompositeType,
    Database,
    Domain,
    Enum,
    Extension,
    ForeignKey,
    Index,
    IndexColumn,
    Policy,
    RangeType,
    Role,
    Routine,
    Schema,
    Table,
    Trigger,
    View,
)
from shardforge.sql.catalog.descriptors import Sequence as SequenceDescriptor
from shardforge.sql.catalog.grants import AccessList, Grant
from shardforge.sql.catalog.inheritance import Inheritance
from shardforge.sql.catalog.named_objects import (
    Collation,
    ExtendedStatistics,
    SearchConfiguration,
    SearchDictionary,
    SearchMapping,
)
from shardforge.sql.catalog.partitioning import Partitioning
from shardforge.sql.catalog.replication.descriptors import Publication, PublishedSchema, PublishedTable, Subscription
from shardforge.sql.catalog.routine_parts import Aggregate, Operator, Uses
from shardforge.sql.catalog.routines import STORED_ROUTINE
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.catalog.snapshot import Descriptor
from shardforge.sql.catalog.typenames import STORED_DOMAIN, STORED_FIELD, stored_field
from shardforge.sql.catalog.usertypes import base_of
from shardforge.sql.types.registry import STORED_COMPOSITE, STORED_ENUM, STORED_RANGE

_NAMED: Final = re.compile(
    rf"'(\d+)'(?=::reg[a-z]+)|(?<={re.escape(STORED_ENUM)})(\d+)|(?<={re.escape(STORED_RANGE)})(\d+)"
    rf"|(?<={re.escape(STORED_COMPOSITE)})(\d+)"
    r'|(?<=pg_catalog\.")(\d+)(?=:[dn]:)'
    rf"|(?<={re.escape(STORED_DOMAIN)})(\d+)_(\d+)|(?<={re.escape(STORED_ROUTINE)})(\d+)_(\d+)"
)
"""Oids in stored text: constants of the reg types, enums, and domains with the types below them."""

D = TypeVar("D", bound=Descriptor)
N = TypeVar("N", SearchConfiguration, SearchDictionary, Collation, ExtendedStatistics, Publication)


class Numbers:
    """New oids by old ones; those that are not there stay."""

    def __init__(self, oids: Mapping[int, int]) -> None:
        self._oids = oids

    def of(self, oid: int) -> int:
        """The new oid of an object, also of the array over a type."""
        if oid >= ROW_OIDS.start:
            base = base_of(oid)
            return self._oids.get(base, base) + oid - base
        return self._oids.get(oid, oid)

    def text(self, stored: str) -> str:
        """Stored text, with the objects that it names by oid."""

        def changed(match: re.Match[str]) -> str:
            if match[1]:
                return f"'{self.of(int(match[1]))}'"
            return "_".join(str(self.of(int(oid))) for oid in match.groups()[1:] if oid)

        def field(match: re.Match[str]) -> str:
            composite, place, type_oid, typmod = map(int, match.groups())
            return stored_field(self.of(composite), place, self.of(type_oid), typmod)

        return STORED_FIELD.sub(field, _NAMED.sub(changed, stored))

    def _collation(self, kept: str) -> str:
        return renumbered(kept, self.of(own_oid(kept))) if own_oid(kept) else kept

    def _maybe(self, stored: str | None) -> str | None:
        return None if stored is None else self.text(stored)

    def descriptor(self, found: D) -> D:
        """An object's descriptor with new oids."""
        changed: D = _CHANGES[type(found)](self, found)
        return changed

    def _table(self, table: Table) -> Table:
        return replace(
            table,
            id=TableId(self.of(table.id)),
            schema_id=self.of(table.schema_id),
            columns=tuple(map(self._column, table.columns)),
            indexes=tuple(map(self._index, table.indexes)),
            layouts=tuple(tuple((column, self.of(oid)) for column, oid in layout) for layout in table.layouts),
            checks=tuple(map(self._check, table.checks)),
            foreign_keys=tuple(map(self._foreign_key, table.foreign_keys)),
            owner=self.of(table.owner),
            referenced_by=tuple(TableId(self.of(oid)) for oid in table.referenced_by),
            type_oid=self.of(table.type_oid),
            array_type_oid=self.of(table.array_type_oid),
            storage_id=self.of(table.id),
            query=None if table.query is None else self._view(table.query),
            triggers=tuple(map(self._trigger, table.triggers)),
            policies=tuple(map(self._policy, table.policies)),
            acl=self._acl(table.acl),
            column_acls=self._column_acls(table),
            partitioning=None if table.partitioning is None else self._partitioning(table.partitioning),
            partitions=tuple(TableId(self.of(oid)) for oid in table.partitions),
            bound=None if table.bound is None else replace(table.bound, parent=TableId(self.of(table.bound.parent))),
            inheritance=None if table.inheritance is None else self._inheritance(table.inheritance),
            rules=tuple(map(self._rule, table.rules)),
            of_type=self.of(table.of_type),
            readable_from={},
        )

    def _rule(self, rule: Rule) -> Rule:
        return replace(
            rule,
            oid=self.of(rule.oid),
            condition=self._maybe(rule.condition),
            actions=tuple(map(self.text, rule.actions)),
            depends_on=tuple(map(self.of, rule.depends_on)),
            depends_on_columns=tuple((self.of(oid), column) for oid, column in rule.depends_on_columns),
            depends_on_types=tuple(map(self.of, rule.depends_on_types)),
        )

    def _inheritance(self, found: Inheritance) -> Inheritance:
        return replace(
            found,
            parents=tuple(TableId(self.of(oid)) for oid in found.parents),
            children=tuple(TableId(self.of(oid)) for oid in found.children),
            checks={self.of(oid): descent for oid, descent in found.checks.items()},
        )

    def _partitioning(self, found: Partitioning) -> Partitioning:
        columns = [
            replace(
                part,
                expression=self._maybe(part.expression),
                type_oid=self.of(part.type_oid),
                collation=self._collation(part.collation),
            )
            for part in found.columns
        ]
        return replace(found, columns=tuple(columns))

    def _grants(self, grants: Iterable[Grant]) -> tuple[Grant, ...]:
        return tuple(replace(g, grantee=self.of(g.grantee), grantor=self.of(g.grantor)) for g in grants)

    def _acl(self, grants: AccessList) -> AccessList:
        return None if grants is None else self._grants(grants)

    def _column_acls(self, found: Table | View) -> dict[int, tuple[Grant, ...]]:
        return {attnum: self._grants(grants) for attnum, grants in found.column_acls.items()}

    def _trigger(self, trigger: Trigger) -> Trigger:
        return replace(
            trigger,
            oid=self.of(trigger.oid),
            routine=self.of(trigger.routine),
            condition=self._maybe(trigger.condition),
            constraint_table=self.of(trigger.constraint_table),
            parent=self.of(trigger.parent),
        )

    def _policy(self, policy: Policy) -> Policy:
        return replace(
            policy,
            oid=self.of(policy.oid),
            roles=tuple(map(self.of, policy.roles)),
            using=None if policy.using is None else self._view(policy.using),
            check=None if policy.check is None else self._view(policy.check),
        )

    def _column(self, column: Column) -> Column:
        return replace(
            column,
            type_oid=self.of(column.type_oid),
            domain=self.of(column.domain),
            default=self._maybe(column.default),
            generated=self._maybe(column.generated),
            collation=self._collation(column.collation),
        )

    def _index(self, index: Index) -> Index:
        oid = self.of(index.id)
        return replace(
            index,
            id=TableId(oid),
            number=1 if index.primary else oid,
            columns=tuple(map(self._index_column, index.columns)),
            predicate=self._maybe(index.predicate),
            constraint_oid=self.of(index.constraint_oid),
            parent=self.of(index.parent),
        )

    def _index_column(self, part: IndexColumn) -> IndexColumn:
        return replace(
            part,
            expression=self._maybe(part.expression),
            type_oid=self.of(part.type_oid),
            collation=self._collation(part.collation),
        )

    def _check(self, check: Check) -> Check:
        return replace(check, oid=self.of(check.oid), expression=self.text(check.expression))

    def _foreign_key(self, key: ForeignKey) -> ForeignKey:
        return replace(key, oid=self.of(key.oid), target=TableId(self.of(key.target)), parent=self.of(key.parent))

    def _view(self, view: View) -> View:
        return replace(
            view,
            id=TableId(self.of(view.id)),
            schema_id=self.of(view.schema_id),
            query=self.text(view.query),
            columns=tuple(map(self._column, view.columns)),
            owner=self.of(view.owner),
            depends_on=tuple(TableId(self.of(oid)) for oid in view.depends_on),
            depends_on_columns=tuple((self.of(oid), column) for oid, column in view.depends_on_columns),
            type_oid=self.of(view.type_oid),
            array_type_oid=self.of(view.array_type_oid),
            depends_on_types=tuple(map(self.of, view.depends_on_types)),
            depends_on_routines=tuple(map(self.of, view.depends_on_routines)),
            acl=self._acl(view.acl),
            column_acls=self._column_acls(view),
            triggers=tuple(map(self._trigger, view.triggers)),
            rules=tuple(map(self._rule, view.rules)),
        )

    def _sequence(self, sequence: SequenceDescriptor) -> SequenceDescriptor:
        owned = sequence.owned_by
        return replace(
            sequence,
            id=TableId(self.of(sequence.id)),
            schema_id=self.of(sequence.schema_id),
            owned_by=None if owned is None else (self.of(owned[0]), owned[1]),
            owner=self.of(sequence.owner),
            acl=self._acl(sequence.acl),
            storage_id=self.of(sequence.id),
        )

    def _enum(self, enum: Enum) -> Enum:
        labels = tuple(replace(label, id=self.of(label.id)) for label in enum.labels)
        return replace(
            enum,
            id=self.of(enum.id),
            schema_id=self.of(enum.schema_id),
            labels=labels,
            owner=self.of(enum.owner),
            acl=self._acl(enum.acl),
        )

    def _range(self, found: RangeType) -> RangeType:
        return replace(
            found,
            id=self.of(found.id),
            schema_id=self.of(found.schema_id),
            owner=self.of(found.owner),
            acl=self._acl(found.acl),
        )

    def _composite(self, found: CompositeType) -> CompositeType:
        return replace(
            found,
            id=self.of(found.id),
            schema_id=self.of(found.schema_id),
            columns=tuple(map(self._column, found.columns)),
            owner=self.of(found.owner),
            acl=self._acl(found.acl),
        )

    def _domain(self, domain: Domain) -> Domain:
        return replace(
            domain,
            id=self.of(domain.id),
            schema_id=self.of(domain.schema_id),
            type_oid=self.of(domain.type_oid),
            parent=self.of(domain.parent),
            default=self._maybe(domain.default),
            checks=tuple(map(self._check, domain.checks)),
            owner=self.of(domain.owner),
            acl=self._acl(domain.acl),
            constraint_comments={self.of(oid): text for oid, text in domain.constraint_comments.items()},
            collation=self._collation(domain.collation),
        )

    def _extension(self, extension: Extension) -> Extension:
        return replace(
            extension,
            id=self.of(extension.id),
            schema_id=self.of(extension.schema_id),
            owner=self.of(extension.owner),
        )

    def _operator(self, operator: Operator) -> Operator:
        return replace(
            operator,
            oid=self.of(operator.oid),
            schema_id=self.of(operator.schema_id),
            left=self.of(operator.left),
            right=self.of(operator.right),
            owner=self.of(operator.owner),
        )

    def _aggregate(self, found: Aggregate) -> Aggregate:
        return replace(
            found,
            transition=self.of(found.transition),
            state_type=self.of(found.state_type),
            final=self.of(found.final),
        )

    def _routine(self, routine: Routine) -> Routine:
        parameters = tuple(
            replace(p, type_oid=self.of(p.type_oid), default=self._maybe(p.default), domain=self.of(p.domain))
            for p in routine.parameters
        )
        return replace(
            routine,
            id=self.of(routine.id),
            schema_id=self.of(routine.schema_id),
            parameters=parameters,
            result_type=self.of(routine.result_type),
            result_domain=self.of(routine.result_domain),
            operators=tuple(map(self._operator, routine.operators)),
            casts=tuple(
                replace(cast, oid=self.of(cast.oid), source=self.of(cast.source), target=self.of(cast.target))
                for cast in routine.casts
            ),
            aggregate=None if routine.aggregate is None else self._aggregate(routine.aggregate),
            owner=self.of(routine.owner),
            acl=self._acl(routine.acl),
            uses=None if routine.uses is None else self._uses(routine.uses),
        )

    def _uses(self, uses: Uses) -> Uses:
        return Uses(
            relations=tuple(map(self.of, uses.relations)),
            columns=tuple((self.of(relation), column) for relation, column in uses.columns),
            others=tuple(map(self.of, uses.others)),
        )

    def _mapping(self, mapping: SearchMapping) -> SearchMapping:
        return replace(mapping, dictionaries=tuple(map(self.of, mapping.dictionaries)))

    def _configuration(self, found: SearchConfiguration) -> SearchConfiguration:
        mappings = tuple(map(self._mapping, found.mappings))
        return replace(self._named(found), mappings=mappings)

    def _named(self, found: N) -> N:
        return replace(
            found,
            id=self.of(found.id),
            schema_id=self.of(found.schema_id),
            owner=self.of(found.owner),
        )

    def _statistics(self, found: ExtendedStatistics) -> ExtendedStatistics:
        texts = tuple(map(self.text, found.expressions))
        return replace(self._named(found), table=self.of(found.table), expressions=texts)

    def _publication(self, found: Publication) -> Publication:
        tables, schemas = tuple(map(self._published, found.tables)), tuple(map(self._published_schema, found.schemas))
        return replace(self._named(found), tables=tables, schemas=schemas)

    def _published(self, entry: PublishedTable) -> PublishedTable:
        return replace(
            entry, oid=self.of(entry.oid), table=self.of(entry.table), condition=self._maybe(entry.condition)
        )

    def _published_schema(self, entry: PublishedSchema) -> PublishedSchema:
        return replace(entry, oid=self.of(entry.oid), schema=self.of(entry.schema))

    def _schema(self, schema: Schema) -> Schema:
        return replace(
            schema,
            id=self.of(schema.id),
            database_id=self.of(schema.database_id),
            owner=self.of(schema.owner),
            acl=self._acl(schema.acl),
        )

    def _database(self, database: Database) -> Database:
        return replace(
            database,
            id=self.of(database.id),
            owner=self.of(database.owner),
            acl=self._acl(database.acl),
            default_acls=tuple(
                replace(entry, role=self.of(entry.role), schema=self.of(entry.schema), acl=self._grants(entry.acl))
                for entry in database.default_acls
            ),
            settings={self.of(role): settings for role, settings in database.settings.items()},
        )

    def _role(self, role: Role) -> Role:
        return replace(
            role,
            id=self.of(role.id),
            member_of=tuple(map(self.of, role.member_of)),
            admin_of=tuple(map(self.of, role.admin_of)),
            memberships=tuple(replace(one, role=self.of(one.role)) for one in role.memberships),
        )


_CHANGES: Final[Mapping[type, Callable[[Numbers, Any], Any]]] = {
    Table: Numbers._table,
    View: Numbers._view,
    SequenceDescriptor: Numbers._sequence,
    Enum: Numbers._enum,
    Domain: Numbers._domain,
    RangeType: Numbers._range,
    CompositeType: Numbers._composite,
    Extension: Numbers._extension,
    Routine: Numbers._routine,
    SearchConfiguration: Numbers._configuration,
    SearchDictionary: Numbers._named,
    Collation: Numbers._named,
    ExtendedStatistics: Numbers._statistics,
    Publication: Numbers._publication,
    Schema: Numbers._schema,
    Database: Numbers._database,
    Role: Numbers._role,
}


def lasting(objects: Sequence[D]) -> list[D]:
    """The objects of a database that a copy of it has: no temporary ones, and no subscription.

    Two subscribers of one slot would each miss what the other has confirmed.
    """
    objects = [found for found in objects if not isinstance(found, Subscription)]
    temporary = {found.id for found in objects if isinstance(found, Schema) and found.temporary_session}
    return [found for found in objects if temporary.isdisjoint((found.id, getattr(found, "schema_id", 0)))]


def oids_of(found: Descriptor) -> Iterable[int]:
    """The oids that an object has, itself and its parts."""
    yield found.id
    if isinstance(found, Table):
        yield from (index.id for index in found.indexes)
        yield from (index.constraint_oid for index in found.indexes)
        yield from (check.oid for check in found.checks)
        yield from (key.oid for key in found.foreign_keys)
        yield from (policy.oid for policy in found.policies)
    if isinstance(found, (Table, View)):
        yield from (trigger.oid for trigger in found.triggers)
        yield from (found.type_oid, found.array_type_oid)
    if isinstance(found, Routine):
        yield from (operator.oid for operator in found.operators)
        yield from (cast.oid for cast in found.casts)
    if isinstance(found, Publication):
        yield from (entry.oid for entry in found.tables)
        yield from (entry.oid for entry in found.schemas)
    if isinstance(found, Enum):
        yield from (label.id for label in found.labels)
    if isinstance(found, Domain):
        yield from (check.oid for check in found.checks)


class OidSource(Protocol):
    """A source of new oids, such as the catalog's store."""

    async def new_oid(self) -> int: ...


async def renumber(source: OidSource, found: Descriptor, oids: dict[int, int]) -> None:
    """Add new oids for an object and its parts."""
    for oid in oids_of(found):
        if oid >= FIRST_USER_OID and oid not in oids:
            new = await source.new_oid()
            kind = next((known for known in (ENUM_OIDS, DOMAIN_OIDS, COMPOSITE_OIDS, ROW_OIDS) if oid in known), None)
            if oid in RANGE_OIDS:
                new = range_type_oid(subtype_of(oid), new)
            oids[oid] = new if kind is None else kind.start + 2 * new
