"""Tracks the columns and relations that are in scope for an expression, per query level.

A `Scope` is one query level. Its namespace holds the FROM items bound so far, and its parent is the enclosing query. A
column gets its id on first use, so a relation that is built afterwards returns only the used columns. An outer
reference is recorded in every scope that it crosses (`outer`).

`Shared` holds the state of the whole statement. Its `meet_` methods note the collations that occur, so that the later
collation pass can be skipped if they cannot matter. Stored text is SQL from the catalog, such as a view's query, and
its definition records the objects that its names resolved to at creation (`definitions`).

Source: PostgreSQL 15, src/backend/parser/parse_relation.c (ParseNamespaceItem).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from shardforge.encoding.storedtypes import RECORD_OIDS
from shardforge.errors import QueryError, too_deep
from shardforge.sql.bind.definitions import BY_PATH, Definition, definition_of
from shardforge.sql.bind.environment import BindEnvironment, Variables
from shardforge.sql.bind.tree import (
    AggregateCall,
    Case,
    Collated,
    ColumnId,
    ColumnRef,
    Const,
    Cte,
    Expression,
    FieldSelect,
    Param,
    RowExpr,
    WindowCall,
)
from shardforge.sql.catalog.collations import order_of
from shardforge.sql.catalog.descriptors import Column, Routine, RowType, Schema, View, fields_of
from shardforge.sql.catalog.routines import outputs
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse import char_position
from shardforge.sql.types import oids

if TYPE_CHECKING:
    from shardforge.sql.bind.query.from_items import RangeItem

Node = dict[str, Any]
Fields = tuple[tuple[str, int, int], ...]
"""The shape of a row value: (name, type, typmod) of each field."""
FIRST_ROW_TYPE: Final = RECORD_OIDS.start
"""The lowest oid of a row type. Built-in types are below it, so one comparison rules out fields with collations."""


class Shared:
    """The state that all levels of one statement share: column ids, parameters and positions in the text."""

    def __init__(self, env: BindEnvironment) -> None:
        self.env = env
        self.catalog = env.catalog
        self.session_path = env.search_path
        """The session's search path. `env.search_path` is replaced by a view's path while that view is being bound."""
        self._next_column = env.last_column
        self._next_cte = env.last_cte
        self.sites: dict[int, tuple[ColumnRef, int]] = {}
        """Each ColumnRef with its location, by id(). Holding the node keeps its id valid."""
        self.untyped: dict[int, tuple[Param, int]] = {}
        """Parameter references whose type is not known yet, by id(), with their locations."""
        self.parameter_sites: dict[int, int] = {}
        self.literals: dict[int, tuple[Const, int]] = {}
        """Literals without a type yet, by id(), with their locations."""
        self.shapes: dict[ColumnId, Fields] = {} if env.meanings is None else env.meanings.shapes
        """Fields of columns whose values are anonymous rows."""
        self.outer_joined_rows: dict[int, Expression] = {}
        """By id(), the rows of FROM items that a `Case` replaces with NULL where an outer join finds no row."""
        self.collations: dict[ColumnId, str] = {}
        """The collations of table columns that declare one."""
        self.input_collation = "" if env.variables is None else env.variables.collation or ""
        """The collation of the parameters and variables of a routine's body."""
        self.by_language = bool(self.input_collation)
        """Whether the pass that derives collations and applies them to the bound statement must run.

        It must if the statement has COLLATE, a language-specific collation, or two collations that could conflict.
        """
        self.has_view_domains = False
        """Whether a view has a domain column. Only the view's query shows whether its values have been checked."""
        self.classifies = False
        """Whether a call might classify characters by a collation.

        That is a built-in function whose character classes depend on the collation, or a user-defined function that was
        bound after a collation was seen.
        """
        self._collation = ""
        """The collation seen most recently."""
        self._row_types: frozenset[int] = frozenset()
        """The row types whose fields have been scanned for collations."""
        self.lost_fields: dict[tuple[object, int, int], str] = {}
        """The text of each field of a stored row literal that no longer parses as its column's type.

        The key is (definition, row type, field offset). Selecting such a field raises the parse error.
        """
        self.base_casts: dict[int, Expression] = {}
        """Values that were cast to their own type, by id(). Such a cast creates no node, but drops the domain."""
        self.ungrouped: dict[ColumnId, Expression] = {}
        """The expression of each output column of a grouped query, from before grouping rewrote it.

        `base_casts` is keyed by id(), so it matches only these original expressions.
        """
        self.listed_domains: dict[ColumnId, int] = {}
        """The domains of columns declared in a column definition list, and of subquery columns that a user-defined
        operator might compare.
        """
        self.new_clause = ""
        """The clause of the table expression being defined. Empty for queries and for stored expressions."""
        self.has_user_casts: bool | None = None
        """Whether the catalog has a user-defined cast. None until needed, as plans depend on the lookup."""
        self.names_ctid = False
        self.silent = 0
        """The nesting depth of stored text.

        Above 0, errors have no positions, because the client did not send that text.
        """
        self.definition = BY_PATH
        """The definition of the node that is being bound."""

    @property
    def is_stored(self) -> bool:
        """Whether the node that is being bound comes from the catalog."""
        return bool(self.silent) or self.definition.is_fixed or self.definition.is_spelled

    @property
    def variables(self) -> Variables | None:
        """The variables of the routine being bound. None inside a view or rule that the routine's statement uses."""
        definition = self.definition
        is_foreign = self.silent or (definition.has_bindings and not (definition.routine or definition.is_expression))
        return None if is_foreign else self.env.variables

    @contextmanager
    def within(self, node: Node) -> Iterator[None]:
        """Resolve names by a node's definition inside the `with` block."""
        before, self.definition = self.definition, definition_of(node)
        try:
            yield
        finally:
            self.definition = before

    def recorded_row(self, value: Expression) -> RowType | None:
        """The row type of `value`, if the definition records that type's fields by number; otherwise None.

        An expression stored in a table, such as a CHECK, refers to that table's columns by name, so its own table's
        whole row gives None.
        """
        is_own = self.definition.is_expression and isinstance(value, RowExpr) and value.whole
        catalog: CatalogSnapshot | None = self.catalog  # stored text can be bound without a catalog
        if catalog is None or is_own or not self.definition.has_bindings:
            return None
        return catalog.row_type(value.type)

    def describe(self, value: Expression, domain: int) -> None:
        """Record the domain to report as a parameter's type, if `value` is a parameter that is still untyped."""
        if domain and isinstance(value, Param) and value.type == oids.UNKNOWN:
            self.env.parameter_domains[value.index] = domain

    def use_schema(self, name: Sequence[str]) -> Schema | None:
        """Require USAGE on the schema of a qualified name, and return the schema. Stored text needs no privilege."""
        catalog: CatalogSnapshot | None = self.catalog  # stored text can be bound without a catalog
        if len(name) < 2 or name[-2] in ("", "pg_catalog") or self.is_stored or catalog is None:
            return None
        schema = catalog.schema_by_name(name[-2])
        if schema is None or (schema.temporary_session and schema.name in self.session_path):
            return None
        self.env.needs.schema(schema.id)
        return schema

    def new_column(self) -> ColumnId:
        """Allocate a column id that is unique within the statement."""
        self._next_column += 1
        return ColumnId(self._next_column)

    def new_cte(self) -> int:
        """Allocate a CTE number."""
        self._next_cte += 1
        return self._next_cte

    def position(self, location: int | None) -> int:
        """The error position for a node's location."""
        if location is None or self.is_stored or not self.env.text:
            return 0
        return char_position(self.env.text, location)

    def error(
        self,
        message: str,
        sqlstate: str,
        location: int | None = None,
        *,
        detail: str = "",
        hint: str = "",
    ) -> QueryError:
        """Build an error that points at a location in the statement."""
        return QueryError(message, sqlstate, detail=detail, hint=hint, position=self.position(location))

    def unsupported(self, what: str, location: int | None = None, *, hint: str = "") -> QueryError:
        """Build a 0A000 error that points at a location in the statement."""
        return self.error(f"{what} is not supported", "0A000", location, hint=hint)

    def reference(self, column: ColumnId, type_oid: int, typmod: int, location: int | None) -> ColumnRef:
        """Create a column reference and record its location."""
        made = ColumnRef(column, type_oid, typmod)
        if location is not None:
            self.sites[id(made)] = (made, location)
        return made

    def collate(self, column: ColumnId, collation: str) -> None:
        """Record the collation of a table column."""
        self.collations[column] = collation
        self.note_collation(collation)

    def note_collation(self, collation: str) -> None:
        """Record that some value in the statement has this collation."""
        if collation and collation != self._collation:
            self.by_language = self.by_language or bool(self._collation or order_of(collation))
            self._collation = collation

    def meet_type(self, type_oid: int) -> None:
        """Record the field collations of a row type, or of an array of one."""
        if type_oid not in RECORD_OIDS or type_oid in self._row_types or self.catalog is None:
            return
        self._row_types |= {type_oid}
        row = self.catalog.row_type(type_oid & ~1)  # an array type's oid is its element's plus 1
        for column in () if row is None else fields_of(row):
            self.note_collation(column.collation)
            self.meet_type(column.type_oid)

    def note_routine(self, oid: int) -> None:
        """Record the collations that a user-defined function declares for its results."""
        routine = self.routine(oid)
        if routine is not None:
            self.note_collation(self.domain_collation(routine.result_domain))
            for parameter in outputs(routine):
                self.note_collation(self.domain_collation(parameter.domain))
                self.meet_type(parameter.type_oid)
            self.classifies = self.classifies or bool(self._collation)

    def note_variable(self, value: Expression) -> Expression:
        """Record the collations of a routine variable. `value` is the variable or a field of it, and is returned."""
        variable = value
        while isinstance(variable, FieldSelect):
            variable = variable.arg
        if isinstance(variable, Param) and variable.type == oids.RECORD:
            for collation in self.record_collations(variable.index):
                self.note_collation(collation)
        elif isinstance(variable, Collated):
            self.by_language = True
        self.meet_type(variable.type)
        return value

    def routine(self, oid: int) -> Routine | None:
        """The user-defined function with this oid, or None."""
        catalog: CatalogSnapshot | None = self.catalog  # stored text can be bound without a catalog
        found = None if catalog is None else catalog.routines.get(oid)
        return None if found is None else found.routine

    def effects_of(self, oid: int) -> int | None:
        """The side effects of a user-defined function, for `Call.effects`. None for any other function."""
        routine = self.routine(oid)
        return None if routine is None else self.catalog.effects_of(routine)

    def domain_collation(self, oid: int) -> str:
        """The collation of a domain, or of an array of one; "" for oid 0."""
        domain = self.catalog.domain_by_id(oid) if oid and self.catalog is not None else None
        return "" if domain is None else domain.collation

    def record_collations(self, index: int) -> tuple[str, ...]:
        """The field collations of a routine's record parameter. Empty if all fields have their type's collation."""
        return () if self.env.variables is None else self.env.variables.field_collations(index)

    def location_of(self, reference: ColumnRef) -> int | None:
        """The position of a reference in the text."""
        found = self.sites.get(id(reference))
        return None if found is None else found[1]


@dataclass(slots=True, eq=False)
class RangeColumn:
    """A column of a FROM item. `expression` is set for the merged columns of JOIN USING."""

    name: str
    type: int
    typmod: int
    item: RangeItem
    table: int = 0
    attnum: int = 0
    id: ColumnId | None = None
    expression: Expression | None = None
    source: RangeColumn | None = None
    """The column that this one renames."""
    hidden: bool = False
    right: tuple[int, int] | None = None
    """The (relation, attnum) on which a read needs SELECT, if that is not this column's own (table, attnum)."""
    collation: str = ""
    origin: tuple[int, Column] | None = None
    """For a column that a definition tracks: the oid of its table, view or composite type, and its current
    descriptor.
    """
    is_aliased: bool = False

    def record_use(self, definition: Definition) -> None:
        """Record in a new definition that its text references this column."""
        if self.origin is not None:
            definition.record_use(self.origin[0], self.origin[1].id)
        elif self.source is not None:
            self.source.record_use(definition)


NO_RIGHT: Final = (0, 0)
"""The `right` of a column that a policy, view or rule reads regardless of the user's privileges."""


@dataclass(slots=True, eq=False)
class NamespaceEntry:
    """A namespace entry: a relation name, its columns, and flags for which of the two can be referenced."""

    alias: str | None
    columns: Sequence[RangeColumn]
    item: RangeItem
    relation: bool = True
    unqualified: bool = True
    lateral_only: bool = False
    lateral_ok: bool = True
    row_type: int = 0
    """Overrides the type of the whole row, when the entry presents its item as a view."""
    present: Expression | None = None
    """A condition that is true if the row exists.

    Set for a row that RETURNING can reference but that might be absent.
    """


@dataclass(slots=True, eq=False)
class CteEntry:
    """A WITH query in scope. `cte` is None while the non-recursive term of a recursive one is being bound."""

    number: int
    label: str
    definition: Definition
    names: tuple[str, ...] = ()
    types: tuple[tuple[int, int], ...] = ()
    columns: tuple[ColumnId, ...] = ()
    cte: Cte | None = None
    available: bool = True
    recursive_uses: int = 0
    used: bool = False
    problem: str = ""
    shapes: dict[int, Fields] = field(default_factory=dict)
    returns: bool = True


@dataclass(slots=True)
class WindowDefinition:
    """A distinct window of this query, with the calls that use it."""

    name: str | None
    partition_by: tuple[Expression, ...]
    order_by: tuple[Any, ...]
    frame: Any
    calls: list[tuple[ColumnId, WindowCall]] = field(default_factory=list)
    has_frame: bool = False


DEPTH_MAX = 256
"""Maximum nesting depth of queries. Planning time is quadratic in the depth."""


class Scope:
    """One query level."""

    __slots__ = (
        "aggregates",
        "clause",
        "ctes",
        "depth",
        "grouping",
        "has_srf",
        "hidden",
        "lateral_active",
        "locking",
        "merge_action",
        "namespace",
        "outer",
        "own",
        "parent",
        "resolve_unknowns",
        "shared",
        "srf_forbidden",
        "windows",
    )

    def __init__(self, shared: Shared, parent: Scope | None = None) -> None:
        self.shared = shared
        self.parent = parent
        self.depth: int = 0 if parent is None else parent.depth + 1
        if self.depth > DEPTH_MAX:
            raise too_deep()
        self.namespace: list[NamespaceEntry] = []
        self.own: dict[ColumnId, RangeColumn] = {}
        self.outer: dict[ColumnId, None] = {}
        self.clause = ""
        self.lateral_active = False
        self.locking: Sequence[Node] = ()
        """The locking clauses of the SELECT whose FROM is being bound. They also apply to its subqueries and views."""
        self.aggregates: dict[ColumnId, AggregateCall] = {}
        self.windows: list[WindowDefinition] = []
        self.grouping: dict[ColumnId, tuple[Expression, ...]] = {}
        self.ctes: dict[str, CteEntry] = {}
        self.merge_action = ""
        """The verb of the WHEN clause of MERGE that is being bound."""
        self.has_srf = False
        self.hidden: set[str] = set()
        """Names of FROM items that an aliased join hides."""
        self.srf_forbidden = ""
        self.resolve_unknowns = True

    def levels(self) -> Iterator[Scope]:
        """This scope and its enclosing scopes, innermost first."""
        scope: Scope | None = self
        while scope is not None:
            yield scope
            scope = scope.parent

    def register(self, columns: Iterable[RangeColumn]) -> None:
        """Record that these columns, which already have ids, belong to this query level."""
        for column in columns:
            assert column.id is not None
            self.own[column.id] = column

    def window_columns(self) -> set[ColumnId]:
        """The result columns of the window function calls bound so far."""
        return {column for window in self.windows for column, _ in window.calls}

    def leave(self, home: Scope, column: ColumnId) -> None:
        """Record an outer reference to a column of `home`, in this scope and in each scope between the two."""
        scope = self
        while scope is not home:
            scope.outer[column] = None
            assert scope.parent is not None, "home encloses this scope"
            scope = scope.parent

    def find_cte(self, name: str) -> CteEntry | None:
        """The WITH query of this name in scope. A statement's WITH query does not shadow a table that a rule names."""
        for scope in self.levels():
            entry = scope.ctes.get(name)
            if entry is not None and entry.definition is self.shared.definition:
                return entry
        return None

    @contextmanager
    def inside(self, query: View, row: NamespaceEntry) -> Iterator[None]:
        """Make `row` the only name in scope inside the `with` block, to bind an expression of a view or policy."""
        shared = self.shared
        before = self.parent, self.namespace, self.ctes, shared.env.search_path
        self.parent, self.namespace, self.ctes = None, [row], {}
        shared.env.search_path = query.search_path or shared.env.search_path
        shared.silent += 1
        try:
            yield
        finally:
            self.parent, self.namespace, self.ctes, shared.env.search_path = before
            shared.silent -= 1

    def if_present(self, row: NamespaceEntry, home: Scope, value: Expression) -> Expression:
        """Wrap `value`, which is read from `row`, so that it is NULL if the row is absent.

        `home` is the row's scope.
        """
        if row.present is None:
            return value
        if isinstance(row.present, Const):
            return Const(None, value.type, value.typmod)
        for reference in _references(row.present):
            self.leave(home, reference.column)
        return Case(((row.present, value),), None, value.type, value.typmod)

    def use(self, column: RangeColumn, home: Scope, location: int | None) -> Expression:
        """Mark a column from the namespace of `home` as used, require SELECT on it, and return an expression for it."""
        right = column.right
        while column.source is not None:
            column = column.source
        self.shared.env.needs.column(*(right or (column.table, column.attnum)))
        expression = column.expression
        if expression is not None:
            for reference in _references(expression):
                self.leave(home, reference.column)
                if location is not None:
                    self.shared.sites[id(reference)] = (reference, location)
            return expression
        if column.id is None:
            column.id = self.shared.new_column()
            home.own[column.id] = column
            if column.item.shapes:
                shape = column.item.shapes.get(column.attnum)
                if shape is not None:
                    self.shared.shapes[column.id] = shape
        if column.collation:
            self.shared.collate(column.id, column.collation)
        elif column.type >= FIRST_ROW_TYPE:
            self.shared.meet_type(column.type)
        if home is not self:
            self.leave(home, column.id)
        return self.shared.reference(column.id, column.type, column.typmod, location)


def _references(value: Any) -> Iterator[ColumnRef]:
    from shardforge.sql.bind.walk import nodes

    return (node for node in nodes(value) if isinstance(node, ColumnRef))
