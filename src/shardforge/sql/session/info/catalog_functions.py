"""Catalog lookups for SQL functions: names and oids, visibility, definitions, comments and sequences.

`CatalogFunctions` is `EvalContext.catalog`, and implements `sql.functions.host.CatalogLookups`. A result of None means
NULL. Source: PostgreSQL 15, src/backend/utils/adt/{regproc,ruleutils}.c.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from shardforge.encoding.storedtypes import is_composite
from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.bind.dml.view_columns import writable_events
from shardforge.sql.bind.environment import BindSettings
from shardforge.sql.bind.expressions.regtypes import require_usage, unqualified_name
from shardforge.sql.catalog.descriptors import DOMAIN_OIDS, Enum, EnumLabel, Routine, Table, View
from shardforge.sql.catalog.descriptors import (
    Sequence as SequenceDescriptor,
)
from shardforge.sql.catalog.expressions.contexts import ExpressionContext
from shardforge.sql.catalog.expressions.form import unpacked_list
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import CLASS, OPERATOR, IndexRelation, Relation
from shardforge.sql.catalog.policies import limited_by, queries_of
from shardforge.sql.catalog.privileges import Access
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.routines import inputs, row_of, signature
from shardforge.sql.catalog.sequences import SequenceFunctions, SequenceState
from shardforge.sql.catalog.sharing.sequence_service import SequenceStore
from shardforge.sql.catalog.snapshot import PG_CATALOG, TEMPORARY_PREFIX, CatalogSnapshot
from shardforge.sql.catalog.typenames import (
    catalog_row_type,
    catalog_table_of,
    extension_name,
    hidden_schema,
    newer_name,
)
from shardforge.sql.ddl.routines.bodies import bound_statements
from shardforge.sql.ddl.tables.table_builder import SYSTEM_COLUMNS
from shardforge.sql.objects.addresses import Address, from_shown, locate
from shardforge.sql.objects.edits import comment_of
from shardforge.sql.objects.identities import Identities, Identity, generic_kind
from shardforge.sql.parse import parse_type_name
from shardforge.sql.session.info.comments import comment_on
from shardforge.sql.session.info.named_types import NamedType, NamedTypes
from shardforge.sql.session.info.partition_trees import partition_ancestors, partition_tree
from shardforge.sql.session.info.privilege_functions import has_privilege, has_role
from shardforge.sql.session.info.published_tables import PublishedTables
from shardforge.sql.session.info.search_objects import SearchObjects
from shardforge.sql.stored.definitions import Definitions
from shardforge.sql.stored.holders import rule_by_oid, view_by_rule
from shardforge.sql.stored.partition_constraints import partition_constraint
from shardforge.sql.stored.printer import (
    Style,
    body_text,
    expression_text,
    policy_text,
    rule_text,
    view_rule_text,
    view_text,
)
from shardforge.sql.stored.routines import options_text, quoted_body
from shardforge.sql.stored.shown import Reader, plain_strings
from shardforge.sql.stored.triggers import trigger_text
from shardforge.sql.types import oids
from shardforge.sql.types.integers import parse_numeric_oid, regprocedure_text
from shardforge.sql.types.registry import (
    UNNAMED,
    array_of,
    type_by_oid,
    type_named,
)
from shardforge.sql.types.values import Array


class CatalogFunctions(SearchObjects, PublishedTables):
    """One session's catalog lookups, against one snapshot and one search path."""

    def __init__(
        self,
        snapshot: CatalogSnapshot,
        search_path: Sequence[str],
        settings: BindSettings,
        sequences: tuple[SequenceStore, SequenceState] | None = None,
    ) -> None:
        super().__init__(snapshot, search_path, settings)
        self.access: Access | None = None
        """The current user's privileges, or None if the user is unrestricted."""
        self._reader = Reader(snapshot, search_path, settings)
        self._named_types = NamedTypes(snapshot, search_path, settings)
        self._definitions = Definitions(self._reader)
        self._labels: dict[int, dict[float, str]] = {}
        """Cached labels of the enums seen so far, by value."""
        self._sequences = None if sequences is None else SequenceFunctions(*sequences)

    # ---- names and oids --------------------------------------------------------------------------

    def regclass_in(self, text: str) -> int:
        """Resolve a relation name to its oid. '-' is 0, and digits are an oid. Raises: 42P01, 3F000, 42602."""
        return self._written(oids.REGCLASS, text)

    def regclass_out(self, oid: int) -> str:
        """Return the relation's name as SQL, or the number itself if the oid is not a relation."""
        return "-" if oid == 0 else self._reader.name_by_id(oid) or str(oid)

    def regtype_in(self, text: str) -> int:
        """Resolve an SQL type name to its oid. Raises: 42704."""
        if (written := parse_numeric_oid(text)) is not None:
            return written
        node = parse_type_name(text)
        names = [part["String"]["sval"] for part in node["names"]]
        require_usage(self._binding(), names)
        found = type_named(names[-1]) if len(names) == 1 or names[0] == "pg_catalog" else None
        if found is None:
            schema = names[0] if len(names) == 2 else None
            oid = self.snapshot.user_type(schema, names[-1], self.search_path)
            if not oid:
                oid = catalog_row_type(self.snapshot, names, self.search_path, array="arrayBounds" in node)
                if not oid:
                    raise QueryError(f'type "{".".join(names)}" does not exist', "42704")
                return oid
            row = self.snapshot.row_type(oid)
            if row is not None:
                return row.array_type_oid if node.get("arrayBounds") else oid
            if oid in DOMAIN_OIDS:
                return oid | 1 if node.get("arrayBounds") else oid
            found = type_by_oid(oid)
        array = array_of(found) if node.get("arrayBounds") else None
        return found.oid if array is None else array.oid

    def regtype_out(self, oid: int) -> str:
        """The type's SQL name."""
        shown = self.format_type(oid, None)
        return str(oid) if shown == UNNAMED else shown

    def format_type(self, oid: int, typmod: int | None) -> str:
        """Return a type's SQL name with its modifier, or ??? if there is no such type. Covers enums and row types."""
        return self._reader.type_name(oid, typmod)

    def named_type(self, name: str) -> NamedType:
        """Resolve an SQL type name to a type with its domain constraints. Raises: 42601, 42704, 3F000."""
        return self._named_types.find(name)

    # ---- enums -----------------------------------------------------------------------------------

    def enum_values(self, oid: int, choose: Callable[[list[float]], list[float]]) -> list[float]:
        """Return the enum values that `choose` selects, in order. Raises: 55P04 if one is not yet safe to use."""
        enum = self._enum(oid)
        labels = {label.order: label for label in enum.labels}
        chosen = choose(list(labels))
        for value in chosen:
            self._require_safe(enum, labels[value])
        return chosen

    def enum_in(self, oid: int, text: str) -> float:
        """Return the enum value for a label. Raises: 22P02, 55P04."""
        enum = self._enum(oid)
        for label in enum.labels:
            if label.name == text:
                self._require_safe(enum, label)
                return label.order
        raise QueryError(f'invalid input value for enum {self.format_type(oid, None)}: "{text}"', "22P02")

    def enum_out(self, oid: int, value: float) -> str:
        """The label of a value."""
        known = self._labels.get(oid)
        if known is None:
            labels = self._enum(oid).labels
            known = self._labels[oid] = {label.order: label.name for label in labels}
        found = known.get(value)
        if found is None:
            raise QueryError(f"cache lookup failed for enum {oid}, value {value}", "XX000")
        return found

    def row_fields(self, oid: int) -> tuple[tuple[str, int, int], ...]:
        """Return (name, type, modifier) for each field of a composite type."""
        found = self.snapshot.row_type(oid)
        if found is None:
            raise QueryError(f"cache lookup failed for type {oid}", "XX000")
        return tuple((c.name, c.type_oid, c.typmod) for c in found.columns if not c.dropped and not c.hidden)

    def declared_types(self, oid: int) -> tuple[int, ...]:
        """Return the domain, or else the type, of each field of a row type, or () if the type no longer exists."""
        found = self.snapshot.row_type(oid)
        columns = () if found is None else found.columns
        return tuple(c.domain or c.type_oid for c in columns if not c.dropped and not c.hidden)

    def _enum(self, oid: int) -> Enum:
        found = self.snapshot.enum_by_id(oid)
        if found is None:
            raise QueryError(f"cache lookup failed for type {oid}", "XX000")
        return found

    def _require_safe(self, enum: Enum, label: EnumLabel) -> None:
        if not self.snapshot.user_types.is_safe(enum, label):
            raise QueryError(
                f'unsafe use of new value "{label.name}" of enum type {self._reader.type_name(enum.id)}',
                "55P04",
                hint="New enum values must be committed before they can be used.",
            )

    def regnamespace_in(self, text: str) -> int:
        """The oid of a schema. Raises: 3F000."""
        if (written := parse_numeric_oid(text)) is not None:
            return written
        return self.snapshot.schema_for_lookup(unqualified_name(text), self.search_path).id

    def regnamespace_out(self, oid: int) -> str:
        """The schema's name."""
        if oid == 0:
            return "-"
        schema = self.snapshot.schema_by_id(oid)
        return str(oid) if schema is None else quote_identifier(schema.name)

    def regrole_in(self, text: str) -> int:
        """The oid of a role. Raises: 42704."""
        return self._written(oids.REGROLE, text)

    def regrole_out(self, oid: int) -> str:
        """The role's name."""
        if oid == 0:
            return "-"
        role = self.snapshot.role_by_id(oid)
        return str(oid) if role is None else quote_identifier(role.name)

    def regproc_in(self, text: str) -> int:
        """The oid of the only function with a name. Raises: 42883, 42725, 3F000."""
        return self._written(oids.REGPROC, text)

    def regprocedure_in(self, text: str) -> int:
        """The oid of the function with a name and argument types. Raises: 42883, 42704, 3F000."""
        return self._written(oids.REGPROCEDURE, text)

    def regoper_in(self, text: str) -> int:
        """The oid of the only operator with a name. Raises: 42883, 42725."""
        return self._written(oids.REGOPER, text)

    def regoperator_in(self, text: str) -> int:
        """The oid of the operator with a name and operand types. Raises: 42883, 42704."""
        return self._written(oids.REGOPERATOR, text)

    def regoperator_out(self, oid: int) -> str:
        """The operator's name with the types of its operands."""
        found = self._identify(OPERATOR, oid, 0)
        return str(oid) if found is None else found.description.removeprefix("operator ")

    def regproc_out(self, oid: int) -> str:
        """Return the function's name, schema-qualified if the bare name is ambiguous, as in PostgreSQL."""
        if oid == 0:
            return "-"
        user_routine = self.snapshot.routines.get(oid)
        if user_routine is not None:
            name, schema = user_routine.routine.name, self.snapshot.schema_by_id(user_routine.routine.schema_id)
            same = [k for k in self.snapshot.routines.named(name) if self.routine_is_visible(k.routine.id)]
            plain = [user_routine] == same and not pgdata.procs_named(name)
            return quote_identifier(name) if plain or schema is None else quote_qualified(schema.name, name)
        row = pgdata.proc_by_oid(oid)
        if row is None:
            return str(oid)
        unique = len(pgdata.procs_named(row.proname)) == 1 and not pgdata.is_newer(oid)
        if not pgdata.procs_named(row.proname) and pgdata.newer_procs_named(row.proname) == (row,):
            return newer_name(row.proname, self.snapshot, self.search_path)
        return quote_identifier(row.proname) if unique else quote_qualified("pg_catalog", row.proname)

    def regprocedure_out(self, oid: int) -> str:
        """The function's name with the types of its arguments."""
        user_routine = self.snapshot.routines.get(oid)
        if user_routine is None:
            name, parenthesis, types = regprocedure_text(oid).partition("(")
            if pgdata.is_newer(oid):
                name = newer_name(name, self.snapshot, self.search_path)
            elif name.isidentifier():
                name = quote_qualified(hidden_schema(pgdata.extension_of(oid), self.snapshot, self.search_path), name)
            if oid in pgdata.EXTENSION_OIDS and (row := pgdata.proc_by_oid(oid)) is not None:
                types = f"{','.join(self.format_type(one, None) for one in row.proargtypes)})"
            return name + parenthesis + types
        name = quote_identifier(user_routine.routine.name)
        schema = self.snapshot.schema_by_id(user_routine.routine.schema_id)
        if schema is not None and not self.routine_is_visible(oid):
            name = quote_qualified(schema.name, user_routine.routine.name)
        return f"{name}({','.join(self.format_type(p.declared, None) for p in inputs(user_routine.routine))})"

    # ---- routines --------------------------------------------------------------------------------

    def proc_row(self, oid: int) -> pgdata.ProcRow | None:
        """Return the pg_proc row of a user-defined routine."""
        known = self.snapshot.routines.get(oid)
        return None if known is None else row_of(known.routine, declared=True)

    def visible(self, text: str) -> str:
        """Return a parameter's stored default expression as readable SQL."""
        return expression_text(self._reader, text, style=Style(lines=False))

    def functiondef(self, proc: pgdata.ProcRow) -> tuple[str, str]:
        """Return the parts of CREATE OR REPLACE that precede the parameters and that follow the result type."""
        known = self.snapshot.routines.get(proc.oid)
        if known is None:
            routine = Routine(
                proc.oid,
                proc.proname,
                PG_CATALOG,
                proc.prolang,
                proc.prosrc,
                volatility=proc.provolatile,
                strict=proc.proisstrict,
                parallel="s",
                cost=1.0 if proc.prolang in ("c", "internal") else 100.0,
            )
        else:
            routine = known.routine
        schema = self.snapshot.schema_by_id(routine.schema_id)
        assert schema is not None, "a routine's schema exists while the routine does"
        word = "FUNCTION" if routine.kind == "f" else "PROCEDURE"
        head = f"CREATE OR REPLACE {word} {quote_qualified(schema.name, routine.name)}"
        return head, f"{options_text(routine)}{self.standard_body(routine.id) or quoted_body(routine)}\n"

    def standard_body(self, oid: int) -> str | None:
        """Return a routine's SQL-standard body (RETURN or BEGIN ATOMIC), if it has one."""
        known = self.snapshot.routines.get(oid)
        if known is None or not known.routine.standard_body:
            return None
        routine = known.routine
        return body_text(self._reader, routine, partial(bound_statements, routine))

    def routine_is_visible(self, oid: int) -> bool | None:
        """Whether the routine is on the search path, and no earlier schema has one with the same signature."""
        known = self.snapshot.routines.get(oid)
        if known is None:
            return None
        wanted = signature(known.routine)
        for name in self.search_path:
            schema = self.snapshot.schema_by_name(name)
            for other in self.snapshot.routines.named(known.routine.name):
                if schema is not None and other.routine.schema_id == schema.id and signature(other.routine) == wanted:
                    return other is known
        return False

    def get_triggerdef(self, oid: int, pretty: bool = False) -> str | None:
        """Return the CREATE TRIGGER statement, or NULL if there is no such trigger."""
        found = self.snapshot.parts.triggers.get(oid)
        if found is None:
            return None
        relation, trigger = found
        table = relation if isinstance(relation, Table) else relation.as_table()
        on = self._reader.relation_name(relation)
        if not pretty:
            on = quote_qualified(*self.snapshot.qualified_name(relation))
        function = extension_name(trigger.routine, self.snapshot, self.search_path)
        function = function or self.regprocedure_out(trigger.routine).partition("(")[0]
        referenced = self._reader.name_by_id(trigger.constraint_table) or ""
        if trigger.condition is not None:
            text = expression_text(
                self._reader, trigger.condition, ExpressionContext(table, of_trigger=True), Style(pretty)
            )
            trigger = replace(trigger, condition=text)
        return plain_strings(trigger_text(table, trigger, on, function, referenced))

    def get_ruledef(self, oid: int, pretty: bool = False) -> str | None:
        """Return the CREATE RULE statement."""
        if (found := rule_by_oid(self.snapshot, oid)) is not None:
            return rule_text(self._reader, *found, Style(pretty))
        view = view_by_rule(self.snapshot, oid)
        return None if view is None else view_rule_text(self._reader, view, Style(pretty))

    # ---- visibility ------------------------------------------------------------------------------

    def table_is_visible(self, oid: int) -> bool | None:
        """Whether the unqualified name resolves to this relation, or NULL if there is no such relation."""
        relation = self.snapshot.relation_by_id(oid)
        if relation is None:
            return self.type_is_visible(oid) if is_composite(oid) else None
        return self.snapshot.is_visible(relation, self.search_path)

    def type_is_visible(self, oid: int) -> bool | None:
        """Whether the unqualified name resolves to this enum, domain, row type, extension type, or array of one."""
        owner = self.snapshot.extensions.owner_of(oid)
        if owner is not None:
            return owner.name in self.snapshot.sources(self.search_path)
        found = self.snapshot.type_by_id(oid)
        if found is not None:
            return self.snapshot.user_type(None, found.name, self.search_path) == found.id
        relation = self.snapshot.parts.row_types.get(oid) or catalog_table_of(self.snapshot, oid)
        return None if relation is None else self.snapshot.is_visible(relation, self.search_path)

    def current_schemas(self, implicit: bool, session_id: int | None = None) -> list[str]:
        """Return the existing schemas of the path. For a session, a leading `pg_temp` is listed before it exists."""
        found = self.snapshot.current_schemas(self.search_path, implicit=implicit)
        first = next((name for name in self.search_path if name == "pg_temp" or name in found), "")
        if first == "pg_temp" and session_id is not None:  # new objects would go there
            found.insert(implicit and "pg_catalog" not in self.search_path, f"{TEMPORARY_PREFIX}{session_id}")
        return found

    # ---- definitions -----------------------------------------------------------------------------

    def get_expr(self, text: str, relation: int, pretty: bool = False) -> str | None:
        """Return a stored expression (adbin, conbin, indexprs, indpred) as readable SQL."""
        found = self.snapshot.relation_by_id(relation)
        if isinstance(found, IndexRelation):
            found = found.table
        if not isinstance(found, Table):
            return ", ".join(map(self._definitions.expression_alone, unpacked_list(text)))
        if found.bound is not None and found.bound.text == text:
            return self._reader.visible(text)
        for policy, field_name in queries_of(found):
            if getattr(policy, field_name).query == text:
                return policy_text(self._reader, getattr(policy, field_name), Style(pretty))
        return ", ".join(self._definitions.expression(found, one, pretty=pretty) for one in unpacked_list(text))

    def row_security_active(self, relation: int) -> bool:
        """Whether a table's row security policies apply to the current user."""
        found = self.snapshot.relation_by_id(relation)
        if not isinstance(found, Table) or self.access is None:
            return False
        return limited_by(self.snapshot, found, self.access.role) is not None

    def get_partkeydef(self, oid: int) -> str | None:
        """The PARTITION BY clause of a table."""
        found = self.snapshot.table_by_id(oid)
        return None if found is None else self._definitions.partition_key(found)

    def get_partition_constraintdef(self, oid: int) -> str | None:
        """Return the condition that the rows of a partition satisfy."""
        found = self.snapshot.table_by_id(oid)
        return None if found is None else partition_constraint(self.snapshot, self._definitions, found)

    def partition_tree(self, oid: int) -> Iterator[tuple[int, int | None, bool, int]]:
        """The rows of pg_partition_tree for a table or index."""
        return partition_tree(self.snapshot, oid)

    def partition_ancestors(self, oid: int) -> Iterator[int]:
        """Yield a table or index, and then its ancestors from the nearest up."""
        return partition_ancestors(self.snapshot, oid)

    def writable(self, oid: int, column: int, include_triggers: bool) -> str:
        """Return which of 'i' (INSERT), 'u' (UPDATE) and 'd' (DELETE) a relation, or a nonzero column, supports."""
        found = self.snapshot.relation_by_id(oid)
        if not isinstance(found, Table | View):
            return ""
        names = [own.name for own in found.columns if own.id == column] if column else None
        return "".join(sorted(writable_events(self.snapshot, found, names, triggers=include_triggers)))

    def get_constraintdef(self, oid: int, pretty: bool = False) -> str | None:
        """A constraint's clause."""
        return self._definitions.constraint(oid, pretty=pretty)

    def get_statisticsdef(self, oid: int) -> tuple[str, str, list[str]] | None:
        """Return the definition of a statistics object, the list of what it covers, and the expressions in it."""
        return self._definitions.statistics(oid)

    def index_by_id(self, oid: int) -> Index | None:
        """The index with this oid; None for any other oid."""
        found = self.snapshot.relation_by_id(oid)
        return found.index if isinstance(found, IndexRelation) else None

    def get_indexdef(self, oid: int, column: int = 0, pretty: bool = False) -> str | None:
        """Return an index's CREATE INDEX statement, or one of its columns (numbered from 1)."""
        found = self.snapshot.relation_by_id(oid)
        if not isinstance(found, IndexRelation):
            return None
        table, index = found.table, found.index
        if column == 0:
            return self._definitions.index(table, index, pretty=pretty, qualified=not pretty)
        if 1 <= column <= len(index.columns):
            return self._definitions.index_column(table, index.columns[column - 1], pretty=pretty)
        extra = column - len(index.columns) - 1
        if 0 <= extra < len(index.include):
            names = {c.id: c.name for c in table.columns}
            return quote_identifier(names[index.include[extra]])
        return ""

    def get_viewdef(self, oid: int, pretty: bool = False, width: int = 0) -> str | None:
        """A view's query."""
        found = self.snapshot.relation_by_id(oid)
        if isinstance(found, View) or (isinstance(found, Table) and found.query is not None):
            return view_text(self._reader, found, Style(pretty, width=width))
        return None

    def get_userbyid(self, oid: int) -> str:
        """A role's name."""
        role = self.snapshot.role_by_id(oid)
        return f"unknown (OID={oid})" if role is None else role.name

    def get_serial_sequence(self, table: str, column: str) -> str | None:
        """The sequence that a serial or identity column owns, qualified. Raises: 42P01, 42703."""
        relation = self.snapshot.relation_by_id(self.regclass_in(table))
        if relation is None:
            raise QueryError(f'relation "{table}" does not exist', "42P01")
        found = _owned_sequence(self.snapshot, relation, column)
        return None if found is None else quote_qualified(*self.snapshot.qualified_name(found))

    # ---- descriptions ----------------------------------------------------------------------------

    def obj_description(self, oid: int, catalog: str | None = None) -> str | None:
        """Return an object's comment. `catalog` names the catalog table that lists the object, or is None for any."""
        return comment_on(self.snapshot, oid, catalog)

    def describe_object(self, classid: int, oid: int, part: int) -> str | None:
        """The kind and name of an object. Raises: XX000."""
        found = None if classid == oid == 0 else self._identify(classid, oid, part)
        return None if found is None else found.description

    def identify_object(self, classid: int, oid: int, part: int) -> tuple[str | None, ...]:
        """An object's kind, schema, name and identity. Only the kind is known for a missing object. Raises: XX000."""
        found = self._identify(classid, oid, part)
        if found is None:
            return generic_kind(self.snapshot, Address(classid, oid)), None, None, None
        schema, name = (None if one is None else quote_identifier(one) for one in (found.schema, found.name))
        return found.kind, schema, name, found.identity

    def identify_as_address(self, classid: int, oid: int, part: int) -> tuple[str, Array | None, Array | None]:
        """The arguments with which pg_get_object_address finds an object. Raises: XX000."""
        found = self._identify(classid, oid, part)
        if found is None:
            return generic_kind(self.snapshot, Address(classid, oid)), None, None
        return found.kind, Array(found.names), Array(found.arguments)

    def _identify(self, classid: int, oid: int, part: int) -> Identity | None:
        return Identities(self.snapshot, self.search_path).of(from_shown(self.snapshot, Address(classid, oid, part)))

    def col_description(self, oid: int, column: int) -> str | None:
        """The comment of a column."""
        found = locate(self.snapshot, Address(CLASS, oid, column))
        return None if found is None else comment_of(found)

    def shobj_description(self, oid: int, catalog: str) -> str | None:
        """The comment of a database or role."""
        if catalog == "pg_database":
            return next((d.comment for d in self.snapshot.databases() if d.id == oid), None)
        role = self.snapshot.role_by_id(oid) if catalog == "pg_authid" else None
        return None if role is None else role.comment

    # ---- sequences -------------------------------------------------------------------------------

    @property
    def _session_sequences(self) -> SequenceFunctions:
        assert self._sequences is not None, "a session's catalog has its sequences"
        return self._sequences

    def sequence(self, oid: int, rights: str) -> SequenceDescriptor:
        """Return a sequence, requiring one of the privileges in `rights`, if any. Raises: 42P01, 42809, 42501."""
        self._require_sequence(oid, rights)
        return self._session_sequences.defined(oid)

    def nextval(self, oid: int, for_identity: bool) -> int:
        """Return the next value. An identity column needs no privilege for this. Raises: 2200H."""
        if not for_identity:
            self._require_sequence(oid, "Uw")
        return self._session_sequences.nextval(oid)

    def currval(self, oid: int) -> int:
        """Return the session's last value. An identity column's sequence needs no privilege. Raises: 55000."""
        if not self.sequence(oid, "").identity:
            self._require_sequence(oid, "Ur")
        return self._session_sequences.currval(oid)

    def lastval(self) -> int:
        """The value of the session's last nextval. Raises: 55000, 42501."""
        return self.currval(self._session_sequences.last_used())

    def setval(self, oid: int, value: int, called: bool) -> None:
        """Set the position. Raises: 22003."""
        self._require_sequence(oid, "w")
        self._session_sequences.setval(oid, value, called)

    def _require_sequence(self, oid: int, rights: str) -> None:
        """Raise 42501 unless the user has one of these privileges on the sequence."""
        found = self.snapshot.relation_by_id(oid)
        if found is not None and not isinstance(found, SequenceDescriptor):
            raise QueryError(f'"{found.name}" is not a sequence', "42809")
        if self.access is not None and found is not None and rights:
            self.access.require(found, rights)

    # ---- privileges ------------------------------------------------------------------------------

    def has_privilege(
        self, kind: str, role: str | int, found: str | int, column: str | int | None, rights: str
    ) -> bool | None:
        """Implement the has_..._privilege functions."""
        return has_privilege(self, kind, role, found, column, rights)

    def has_role(self, role: str | int, other: str | int, rights: str) -> bool | None:
        """Implement pg_has_role."""
        return has_role(self.snapshot, role, other, rights)


def _owned_sequence(snapshot: CatalogSnapshot, relation: Relation, name: str) -> SequenceDescriptor | None:
    """Return the sequence that a column owns. Only table columns can own one. Raises: 42703."""
    if not isinstance(relation, (Table, View, VirtualTable)) or name in SYSTEM_COLUMNS:
        return None
    column = next((c for c in relation.columns if c.name == name and not c.dropped), None)
    if column is None:
        raise QueryError(f'column "{name}" of relation "{relation.name}" does not exist', "42703")
    return snapshot.parts.owned_sequences.get((relation.id, column.id)) if isinstance(relation, Table) else None
