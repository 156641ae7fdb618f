"""Collects the column and constraint clauses of CREATE TABLE and ALTER TABLE ADD COLUMN from parse nodes.

Only types and collations are resolved against the catalog here. As in PostgreSQL, column constraints become
single-column table constraints.

Source: PostgreSQL 15, src/backend/parser/parse_utilcmd.c (transformColumnDefinition).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.catalog.collations import collatable, order_of
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.catalog.object_names import collation_named
from shardforge.sql.catalog.table_parts import ColumnStorage
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import checked_name, lookup_name, position_of, strings
from shardforge.sql.ddl.tables.column_storage import checked_compression, checked_mode
from shardforge.sql.ddl.types import column_type, serial_type
from shardforge.sql.types.registry import format_type

_CONTRADICTIONS: Final = {
    ("CONSTR_ATTR_DEFERRABLE", "CONSTR_ATTR_NOT_DEFERRABLE"): "multiple DEFERRABLE/NOT DEFERRABLE clauses not allowed",
    ("CONSTR_ATTR_DEFERRED", "CONSTR_ATTR_IMMEDIATE"): "multiple INITIALLY IMMEDIATE/DEFERRED clauses not allowed",
    ("CONSTR_ATTR_DEFERRED", "CONSTR_ATTR_NOT_DEFERRABLE"): "constraint declared INITIALLY DEFERRED must be DEFERRABLE",
    ("CONSTR_ATTR_ENFORCED", "CONSTR_ATTR_NOT_ENFORCED"): "multiple ENFORCED/NOT ENFORCED clauses not allowed",
}


@dataclass(slots=True)
class ColumnDefinition:
    """A column as written. `serial` is set for a serial type. `identity` is 'a' (ALWAYS), 'd' (BY DEFAULT) or ''."""

    name: str
    type_oid: int
    typmod: int
    not_null: bool = False
    default: Node | None = None
    default_text: str | None = None
    """A default that is already in stored form, copied by LIKE or from a parent."""
    serial: bool = False
    identity: str = ""
    identity_options: list[Node] = field(default_factory=list)
    generated: Node | None = None
    generated_text: str | None = None
    virtual: bool = False
    collation: str = ""
    comment: str | None = None
    domain: int = 0
    storage: ColumnStorage = field(default_factory=ColumnStorage)

    @classmethod
    def inherited(cls, column: Column, parent: Table | None = None) -> ColumnDefinition:
        """The definition that a table inherits from a column of its `parent`, or from an attribute of its type."""
        return cls(
            column.name,
            column.type_oid,
            column.typmod,
            not_null=column.is_not_null_inherited,
            default_text=column.default,
            generated_text=column.generated,
            virtual=column.virtual,
            collation=column.collation,
            domain=column.domain,
            storage=ColumnStorage() if parent is None else parent.storage_of(column.id),
        )


@dataclass(slots=True)
class KeyDefinition:
    """PRIMARY KEY or UNIQUE as written; `using_index` names an existing index instead of columns."""

    name: str | None
    primary: bool
    columns: list[str]
    include: list[str]
    using_index: str | None = None
    options: list[Node] = field(default_factory=list)
    deferrable: bool = False
    initially_deferred: bool = False
    nulls_not_distinct: bool = False
    position: int = 0
    """Its position in the statement, for error messages."""
    copied: bool = False
    """Whether it was copied from another table rather than written in the statement."""


@dataclass(slots=True)
class CheckDefinition:
    """CHECK as written."""

    name: str | None
    expression: Node | None
    validated: bool = True
    text: str | None = None
    no_inherit: bool = False
    inherited: bool = False
    """Whether a new partition inherits it from its parent. The partition may restate it under the same name."""
    enforced: bool = True


@dataclass(slots=True)
class NotNullDefinition:
    """NOT NULL as written. `of_column` means that it is part of a column definition."""

    column: str
    name: str | None
    validated: bool = True
    no_inherit: bool = False
    of_column: bool = False


@dataclass(slots=True)
class ForeignKeyDefinition:
    """FOREIGN KEY as written. Empty `target_columns` means the referenced table's primary key."""

    name: str | None
    columns: list[str]
    target: Node
    target_columns: list[str]
    on_delete: str
    on_update: str
    match_full: bool
    deferrable: bool = False
    initially_deferred: bool = False
    validated: bool = True
    delete_columns: list[str] = field(default_factory=list)
    enforced: bool = True


@dataclass(slots=True)
class ExclusionDefinition:
    """EXCLUDE as written. `elements` has an (index element, operator name) pair for each column."""

    name: str | None
    method: str
    elements: list[tuple[Node, list[str]]]
    predicate: Node | None = None
    include: list[Node] = field(default_factory=list)
    options: list[Node] = field(default_factory=list)
    deferrable: bool = False
    initially_deferred: bool = False


@dataclass(slots=True)
class Definition:
    """All clauses of a CREATE TABLE, or of an added column."""

    columns: list[ColumnDefinition] = field(default_factory=list)
    keys: list[KeyDefinition] = field(default_factory=list)
    checks: list[CheckDefinition] = field(default_factory=list)
    foreign_keys: list[ForeignKeyDefinition] = field(default_factory=list)
    exclusions: list[ExclusionDefinition] = field(default_factory=list)
    not_nulls: list[NotNullDefinition] = field(default_factory=list)
    with_options: set[str] = field(default_factory=set)
    """The columns that `read_column_options` has already processed."""

    def merge_repeated(self) -> None:
        """Merge identical keys and exclusion constraints. The merged one takes the first explicit name."""
        self.keys = _merged(sorted(self.keys, key=lambda key: not key.primary), _is_same_key)
        self.exclusions = _merged(self.exclusions, _is_same_exclusion)


def _merged[Indexed: (KeyDefinition, ExclusionDefinition)](
    written: list[Indexed], is_same: Callable[[Indexed, Indexed], bool]
) -> list[Indexed]:
    merged: list[Indexed] = []
    for one in written:
        earlier = next((other for other in merged if is_same(other, one)), None)
        if earlier is None:
            merged.append(one)
        else:
            earlier.name = earlier.name or one.name
    return merged


def _is_same_key(earlier: KeyDefinition, key: KeyDefinition) -> bool:
    if key.primary or key.copied or earlier.copied:  # keep a second primary key, so that it is rejected later
        return False
    facts = ("columns", "include", "using_index", "deferrable", "initially_deferred", "nulls_not_distinct")
    return all(getattr(earlier, fact) == getattr(key, fact) for fact in facts)


def _is_same_exclusion(earlier: ExclusionDefinition, one: ExclusionDefinition) -> bool:
    facts = ("method", "elements", "predicate", "include", "deferrable", "initially_deferred")
    return all(_without_locations(getattr(earlier, fact)) == _without_locations(getattr(one, fact)) for fact in facts)


def _without_locations(node: object) -> object:
    """A parse tree without its source locations, for comparison."""
    if isinstance(node, dict):
        return {name: _without_locations(value) for name, value in node.items() if name != "location"}
    return [_without_locations(item) for item in node] if isinstance(node, list | tuple) else node


def read_column(ddl: Ddl, node: Node, table: str, into: Definition) -> ColumnDefinition:
    """Collect a ColumnDef with its constraints into the definition."""
    name = checked_name(node["colname"])
    serial = serial_type(node["typeName"])
    if serial:
        type_oid, typmod, domain = serial, -1, 0
    else:
        type_oid, typmod, domain = column_type(ddl, node["typeName"], name)
    column = ColumnDefinition(name, type_oid, typmod, domain=domain, serial=bool(serial), not_null=bool(serial))
    column.collation = column_collation(ddl, node, type_oid, domain)
    column.storage = ColumnStorage(
        checked_mode(ddl, node["storage_name"], type_oid, domain) if "storage_name" in node else "",
        checked_compression(ddl, node["compression"], type_oid, domain) if "compression" in node else "",
    )
    into.columns.append(column)
    _Constraints(table, column, into, nullability=True if serial else None).read(
        [item["Constraint"] for item in node.get("constraints", [])]
    )
    return column


def read_column_options(ddl: Ddl, node: Node, table: str, into: Definition, table_kind: str) -> None:
    """Collect the options that a partition or typed table specifies for an inherited column.

    `table_kind` is the name of that kind of table in error messages. Raises: 42703, 42701, 0A000.
    """
    name = node["colname"]
    column = next((known for known in into.columns if known.name == name), None)
    if column is None:
        raise QueryError(f'column "{name}" does not exist', "42703")
    if name in into.with_options:
        raise QueryError(f'column "{name}" specified more than once', "42701")
    into.with_options.add(name)
    constraints = [item["Constraint"] for item in node.get("constraints", [])]
    for constraint in constraints:
        if constraint["contype"] == "CONSTR_GENERATED" and column.generated_text and can_override_generated(ddl):
            check_same_kind(name, parent_virtual=column.virtual, virtual=constraint["generated_kind"] == "v")
        elif constraint["contype"] in ("CONSTR_IDENTITY", "CONSTR_GENERATED"):
            word = constraint["contype"].removeprefix("CONSTR_").lower()
            raise QueryError(f"{word} columns are not supported on {table_kind}", "0A000")
    if any(constraint["contype"] == "CONSTR_DEFAULT" for constraint in constraints):
        if column.generated_text is not None:
            raise QueryError(f'column "{name}" inherits from generated column but specifies default', "42611")
        column.default_text = None
    _Constraints(table, column, into, nullability=None).read(constraints)


def can_override_generated(ddl: Ddl) -> bool:
    """Whether a child table may override the expression of an inherited generated column."""
    return ddl.catalog.database.postgresql_version >= 16


def check_same_kind(name: str, *, parent_virtual: bool, virtual: bool, sqlstate: str = "42611") -> None:
    """Raise unless a generated column is virtual in both a parent and its child, or in neither."""
    if parent_virtual != virtual:
        parent_kind, child_kind = ("VIRTUAL", "STORED") if parent_virtual else ("STORED", "VIRTUAL")
        detail = f"Parent column is {parent_kind}, child column is {child_kind}."
        raise QueryError(f'column "{name}" inherits from generated column of different kind', sqlstate, detail=detail)


def check_collation(ddl: Ddl, node: Node, type_oid: int) -> str:
    """Resolve a COLLATE clause to a stored collation name, or '' for the default collation. Raises: 42704."""
    if not collatable(type_oid):
        raise QueryError(
            f"collations are not supported by type {format_type(type_oid)}", "42804", position=position_of(node)
        )
    try:
        lookup_name(ddl, strings(node["collname"]))
        found = collation_named(ddl.catalog, strings(node["collname"]), ddl.search_path)
    except QueryError as error:
        error.position = position_of(node)
        raise
    return "" if found == "default" else found


def column_collation(ddl: Ddl, node: Node, type_oid: int, domain: int) -> str:
    """A ColumnDef's collation: its COLLATE clause, or else its domain's collation if that has a non-default order."""
    if node.get("collClause"):
        return check_collation(ddl, node["collClause"], type_oid)
    found, default = ddl.catalog.domain_by_id(domain & ~1) if domain else None, ddl.catalog.database.text_order
    return found.collation if found is not None and order_of(found.collation, default) != default else ""


def output_collation(column: OutputColumn) -> str:
    """The collation of a table column created from a query's output column. Raises: 42P22."""
    if column.collation is None:
        raise QueryError(
            f'no collation was derived for column "{column.name}" with collatable type {format_type(column.type)}',
            "42P22",
            hint="Use the COLLATE clause to set the collation explicitly.",
        )
    return column.collation


class _Constraints:
    """Collects the constraints of one column."""

    def __init__(self, table: str, column: ColumnDefinition, into: Definition, *, nullability: bool | None) -> None:
        self.table = table
        self.column = column
        self.into = into
        self.nullability = nullability
        self.last_kind = ""
        self.last: KeyDefinition | CheckDefinition | ForeignKeyDefinition | None = None

    def read(self, nodes: list[Node]) -> None:
        """Collect every constraint of the column."""
        timing: set[str] = set()
        for node in nodes:
            kind = node["contype"]
            self.last_kind = self.last_kind if kind.startswith("CONSTR_ATTR_") else kind
            timing = timing | {kind} if kind.startswith("CONSTR_ATTR_") else set()
            self._read_one(node)
            for pair, message in _CONTRADICTIONS.items():
                if timing.issuperset(pair):
                    raise QueryError(message, "42601", position=position_of(node))
        self._check_combination()

    def _read_one(self, node: Node) -> None:
        column = self.column
        kind = node["contype"]
        if kind == "CONSTR_NULL":
            self._set_nullability(False, node)
        elif kind == "CONSTR_NOTNULL":
            self._set_nullability(True, node)
            self.into.not_nulls.append(read_not_null(node, column.name))
        elif kind == "CONSTR_DEFAULT":
            if column.default is not None:
                raise self._error("multiple default values specified", node)
            column.default = node["raw_expr"]
        elif kind == "CONSTR_IDENTITY":
            if column.identity:
                raise self._error("multiple identity specifications", node)
            if column.type_oid not in (20, 21, 23) or column.domain:  # bigint, smallint, integer
                raise QueryError("identity column type must be smallint, integer, or bigint", "22023")
            column.identity = node["generated_when"]
            column.identity_options = node.get("options", [])
            self._set_nullability(True, node)
        elif kind == "CONSTR_GENERATED":
            if column.generated is not None:
                raise self._error("multiple generation clauses specified", node)
            column.generated, column.virtual = node["raw_expr"], node["generated_kind"] == "v"
        elif kind in ("CONSTR_ATTR_ENFORCED", "CONSTR_ATTR_NOT_ENFORCED"):
            self._enforcement(node, enforced=kind == "CONSTR_ATTR_ENFORCED")
        elif kind in (
            "CONSTR_ATTR_DEFERRABLE",
            "CONSTR_ATTR_NOT_DEFERRABLE",
            "CONSTR_ATTR_DEFERRED",
            "CONSTR_ATTR_IMMEDIATE",
        ):
            self._attribute(kind, node)
        else:
            self.last = read_constraint(node, self.into, column=column.name)

    def _set_nullability(self, not_null: bool, node: Node) -> None:
        if self.nullability is not None and self.nullability is not not_null:
            raise self._error("conflicting NULL/NOT NULL declarations", node)
        self.nullability = self.column.not_null = not_null

    def _enforcement(self, node: Node, *, enforced: bool) -> None:
        if self.last_kind not in ("CONSTR_CHECK", "CONSTR_FOREIGN"):
            word = "ENFORCED" if enforced else "NOT ENFORCED"
            raise QueryError(f"misplaced {word} clause", "42601", position=position_of(node))
        assert isinstance(self.last, CheckDefinition | ForeignKeyDefinition), "last_kind was checked above"
        self.last.enforced = self.last.validated = enforced

    def _attribute(self, kind: str, node: Node) -> None:
        if self.last is None or isinstance(self.last, CheckDefinition):
            word = {
                "CONSTR_ATTR_DEFERRABLE": "DEFERRABLE",
                "CONSTR_ATTR_NOT_DEFERRABLE": "NOT DEFERRABLE",
                "CONSTR_ATTR_DEFERRED": "INITIALLY DEFERRED",
            }.get(kind, "INITIALLY IMMEDIATE")
            raise QueryError(f"misplaced {word} clause", "42601", position=position_of(node))
        if kind == "CONSTR_ATTR_DEFERRABLE":
            self.last.deferrable = True
        elif kind == "CONSTR_ATTR_DEFERRED":
            self.last.deferrable = self.last.initially_deferred = True

    def _check_combination(self) -> None:
        column = self.column
        has_default = column.default is not None or column.serial
        if column.serial and column.default is not None:
            raise self._error("multiple default values specified", {})
        if has_default and column.identity:
            raise self._error("both default and identity specified", {})
        if has_default and column.generated is not None:
            raise self._error("both default and generation expression specified", {})
        if column.identity and column.generated is not None:
            raise self._error("both identity and generation expression specified", {})

    def _error(self, what: str, node: Node) -> QueryError:
        return QueryError(
            f'{what} for column "{self.column.name}" of table "{self.table}"',
            "42601",
            position=position_of(node),
        )


def read_not_null(node: Node, column: str | None = None) -> NotNullDefinition:
    """Parse a NOT NULL constraint. `column` is given if the constraint is part of that column's definition."""
    valid, no_inherit = not node.get("skip_validation"), bool(node.get("is_no_inherit"))
    name = column or strings(node["keys"])[0]
    return NotNullDefinition(name, node.get("conname"), valid, no_inherit, of_column=column is not None)


def read_constraint(
    node: Node, into: Definition, *, column: str | None = None
) -> KeyDefinition | CheckDefinition | ForeignKeyDefinition | None:
    """Collect a table constraint (or a column's, over `column`) into the definition."""
    kind = node["contype"]
    name = node.get("conname")
    deferrable, deferred = bool(node.get("deferrable")), bool(node.get("initdeferred"))
    implied_columns = [column] if column is not None else []
    if kind in ("CONSTR_PRIMARY", "CONSTR_UNIQUE"):
        key = KeyDefinition(
            name,
            kind == "CONSTR_PRIMARY",
            implied_columns or strings(node.get("keys", [])),
            strings(node.get("including", [])),
            node.get("indexname"),
            node.get("options", []),
            deferrable,
            deferred,
            bool(node.get("nulls_not_distinct")),
            position_of(node),
        )
        into.keys.append(key)
        return key
    if kind == "CONSTR_CHECK":
        valid, no_inherit = not node.get("skip_validation"), bool(node.get("is_no_inherit"))
        enforced = bool(node.get("is_enforced"))
        into.checks.append(CheckDefinition(name, node["raw_expr"], valid, no_inherit=no_inherit, enforced=enforced))
        return into.checks[-1]
    if kind == "CONSTR_NOTNULL":
        into.not_nulls.append(read_not_null(node))
        return None
    if kind == "CONSTR_FOREIGN":
        foreign_key = ForeignKeyDefinition(
            name,
            implied_columns or strings(node["fk_attrs"]),
            node["pktable"],
            strings(node.get("pk_attrs", [])),
            node.get("fk_del_action", "a"),
            node.get("fk_upd_action", "a"),
            node.get("fk_matchtype", "s") == "f",
            deferrable,
            deferred,
            not node.get("skip_validation"),
            strings(node.get("fk_del_set_cols", [])),
            bool(node.get("is_enforced")),
        )
        into.foreign_keys.append(foreign_key)
        return foreign_key
    if kind == "CONSTR_EXCLUSION":
        pairs = [item["List"]["items"] for item in node["exclusions"]]
        into.exclusions.append(
            ExclusionDefinition(
                name,
                node.get("access_method", "btree"),
                [(element["IndexElem"], strings(operator["List"]["items"])) for element, operator in pairs],
                node.get("where_clause"),
                [{"IndexElem": {"name": included}} for included in strings(node.get("including", []))],
                node.get("options", []),
                deferrable,
                deferred,
            )
        )
        return None
    raise AssertionError(f"{kind} is not a table constraint")
