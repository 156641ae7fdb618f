"""Binds stored SQL text to the objects that its names resolved to at creation (docs/internals/definitions.md).

The catalog stores a view's query or a CHECK expression as text, which is bound again when it is used. A view on `t`
must still read the same table after `t` is renamed or the search path changes. So a `Definition` holds the name
resolutions (bindings) of one stored text. Every name lookup consults it first: a new definition records the result, and
a stored definition returns the recorded result. Each parse node is marked with its definition, because rewrite rules
(CREATE RULE) combine trees from several definitions into one.

Invariant: the search path never affects a name that has bindings, and objects or columns created later are invisible.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import lru_cache
from typing import Any, Final

from shardforge.encoding.storedtypes import ROW_OIDS
from shardforge.errors import QueryError, unsupported
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.catalog.bindings import Binding, Bindings, BoundRow, Sort
from shardforge.sql.catalog.descriptors import Column, RowType, View, fields_of
from shardforge.sql.catalog.expressions.form import OWN_ROW, StoredExpression, unpacked
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse.statements import parse

type Node = dict[str, Any]
MARK: Final = "defined_by"
"""The dict key under which a parse node stores its definition."""
BARE_SELECT: Final = frozenset({"limitOption", "op", MARK})
"""The keys of a SelectStmt that has no clause."""
_UNWRAPPED: Final = frozenset({"relation", "larg", "rarg"})
_LEAVES: Final = frozenset({"String", "Integer", "A_Star", "List"})


class Definition:
    """The name bindings of one text. This base class stores none, so every name is resolved by the search path."""

    has_bindings = False
    """Whether lookups are recorded (a new definition) or recalled (a stored one)."""
    is_fixed = False
    """Whether lookups are recalled from stored bindings."""
    routine = ""
    """The routine's name when its body was first bound. Empty if the text is not a routine body."""
    is_expression = False
    """Whether the text is an expression of a table, a domain or a parameter."""
    is_spelled = False
    """Whether the text is in the old storage format, where unqualified names mean built-in objects."""
    has_all_casts = False
    """Whether the text contains its implicit casts explicitly."""
    has_user_casts = False
    """Whether the stored bindings include a user-defined cast, which may have been dropped since."""
    considers_casts = True
    """Whether user-defined implicit casts can take part in choosing a function, an operator or a common type."""

    def __init__(self) -> None:
        self._names: dict[tuple[object, ...], Binding] = {}
        self._rows: dict[int, BoundRow] = {}

    def recall(
        self, sort: Sort, written: Sequence[str], types: tuple[int, ...] = (), details: tuple[str, ...] = ()
    ) -> Binding | None:
        """The stored binding of a name, or None."""
        return self._names.get((sort, tuple(written), types, details)) if self.is_fixed else None

    def namesakes(self, sort: Sort, written: Sequence[str]) -> list[Binding]:
        """The stored bindings of a name for all argument types.

        Used when ALTER TABLE has changed an argument's type.
        """
        names = self._names.values() if self.is_fixed else ()
        return [name for name in names if (name.sort, name.written) == (sort, tuple(written))]

    def overloads(self, sort: Sort, written: Sequence[str]) -> list[int]:
        """The oids of the bindings that `namesakes` returns."""
        return sorted({name.oid for name in self.namesakes(sort, written)})

    def record(self, binding: Binding) -> None:
        """Record the result of a lookup, if the definition is new."""

    def record_object(self, binding: Binding, *, is_part: bool) -> None:
        """Record the object that a reg* constant names.

        `is_part` means that the constant is inside an array or row. As in PostgreSQL, it then creates no dependency.
        """

    def record_use(self, row: int, column: int) -> None:
        """Record that the text references a column, if the definition is new."""

    def columns(self, row: RowType) -> list[tuple[str, Column | None]]:
        """The row type's (name, column) pairs as of the text's creation. The column is None if it was dropped since."""
        bound_row = self._rows.get(row.id)
        if bound_row is None:
            return [(column.name, column) for column in fields_of(row)]
        current = {column.id: column for column in fields_of(row)}
        return [(name, current.get(number)) for number, name in bound_row.columns]

    def names_of(self, row: RowType, aliases: Sequence[str] = ()) -> list[str]:
        """The text's name for each current column. A column added later gets an empty name, so nothing matches it."""
        numbered = enumerate(self.columns(row))
        names = {own.id: aliases[at] if at < len(aliases) else name for at, (name, own) in numbered if own is not None}
        return [names.get(column.id, "") for column in fields_of(row)]

    def column(self, row: RowType, name: str) -> Column | None:
        """The column that has this name in the text, or None."""
        found = next((column for known, column in self.columns(row) if known == name), None)
        if found is not None:
            self.record_use(row.id, found.id)
        return found

    def relation(self, catalog: CatalogSnapshot, schema: str | None, name: str, path: Sequence[str]) -> Any:
        """Resolve a relation name. Returns None if there is no such relation."""
        written = (name,) if schema is None else (schema, name)
        if self.is_fixed:
            known = self.recall(Sort.RELATION, written)
            if known is None:
                return None
            return catalog.relation(known.value, name, ()) if known.value else catalog.relation_by_id(known.oid)
        if schema is not None and schema != "pg_temp" and catalog.schema_by_name(schema) is None:
            return None
        found = catalog.relation(schema, name, path)
        if found is not None:
            # A catalog table keeps its name in every release, but not its oid.
            self.record(
                Binding(
                    Sort.RELATION, written, oid=found.id, value=found.schema if isinstance(found, VirtualTable) else ""
                )
            )
        return found


class NewDefinition(Definition):
    """The definition of a text that is being bound for the first time. It records each lookup."""

    has_bindings = True

    def __init__(self, routine: str = "") -> None:
        super().__init__()
        self.routine = routine
        self.used_columns: set[tuple[int, int]] = set()
        self.used_objects: set[int] = set()

    def record(self, binding: Binding) -> None:
        known = self._names.setdefault(_key(binding), binding)
        if known.oid != binding.oid and binding.sort is Sort.OPERATOR and not self.is_spelled:
            name = binding.written[-1]  # stored text recalls an operator by its operands' base types
            hint = "Qualify the domain's operator with its schema, as in OPERATOR(public.=)."
            raise unsupported(f"operator {name} of both a domain and its base type in one definition", hint=hint)

    def record_object(self, binding: Binding, *, is_part: bool) -> None:
        self.record(binding)
        if not is_part:
            self.used_objects.add(binding.oid)

    def record_use(self, row: int, column: int) -> None:
        self.used_columns.add((row, column))

    def columns(self, row: RowType) -> list[tuple[str, Column | None]]:
        if row.id not in self._rows:
            self._rows[row.id] = BoundRow(row.id, tuple((column.id, column.name) for column in fields_of(row)))
        return super().columns(row)

    def bindings(self) -> Bindings:
        """All bindings recorded so far."""
        return Bindings(tuple(self._names.values()), tuple(self._rows.values()), self.routine)


class _StoredDefinition(Definition):
    has_bindings = is_fixed = True

    def __init__(self, bindings: Bindings) -> None:
        self.routine = bindings.routine
        self._names = {_key(binding): binding for binding in bindings.names}
        self._rows = {row.oid: row for row in bindings.rows}
        self.has_user_casts = any(binding.sort is Sort.CAST for binding in bindings.names)


class _StoredExpression(_StoredDefinition):
    is_expression = True

    def __init__(self, stored: StoredExpression) -> None:
        super().__init__(stored.bindings)
        self.has_all_casts = stored.converted
        self._types = {oid for binding in stored.bindings.names for oid in binding.types}
        self._former_names = dict(stored.former_names)

    def names_of(self, row: RowType, aliases: Sequence[str] = ()) -> list[str]:
        if row.id in self._rows:
            return super().names_of(row, aliases)
        former = self._former_names  # the row of a partition, a child or a copy of the table
        return [former.get(one.name, "" if one.name in former.values() else one.name) for one in fields_of(row)]

    def recall(
        self, sort: Sort, written: Sequence[str], types: tuple[int, ...] = (), details: tuple[str, ...] = ()
    ) -> Binding | None:
        if OWN_ROW in self._types:  # a partition, a child or a copy of the table has another row type
            types = tuple(OWN_ROW if oid in ROW_OIDS and oid not in self._types else oid for oid in types)
        return super().recall(sort, written, types, details)


class _SpelledExpression(Definition):
    is_expression = is_spelled = has_all_casts = True


class _InternalText(Definition):
    considers_casts = False


def _key(binding: Binding) -> tuple[object, ...]:
    return binding.sort, binding.written, binding.types, binding.details


BY_PATH: Final = Definition()
"""The definition of unmarked nodes. It resolves names by the search path."""
INTERNAL: Final = _InternalText()
"""The definition of a text that the server wrote. A user's implicit cast must not change it, or make it ambiguous."""
_SPELLED: Final = _SpelledExpression()


def definition_of(node: Node) -> Definition:
    """The definition of a parse node. `node` is the inner dict, without the `{"A_Expr": ...}` wrapper."""
    found: Definition = node.get(MARK, BY_PATH)
    return found


def stored_definition(bindings: Bindings | None) -> Definition:
    """The definition for the bindings stored in a descriptor."""
    return BY_PATH if bindings is None else _StoredDefinition(bindings)


def marked(tree: Node, definition: Definition) -> Node:
    """Mark a tree's unmarked nodes with this definition. The tree is mutated, so it must not be shared."""
    stack: list[Any] = [] if definition is BY_PATH else [tree]
    while stack:
        yield_point()
        node = stack.pop()
        for key, value in node.items() if isinstance(node, dict) else ():
            if isinstance(value, list):
                stack += value
            elif isinstance(value, dict) and MARK not in value:
                if (key[0].isupper() and key not in _LEAVES) or (key in _UNWRAPPED and len(value) > 1):
                    value[MARK] = definition
                stack.append(value)
    return tree


def parsed(text: str, definition: Definition) -> Node:
    """Parse a stored statement into a new, marked tree."""
    return marked(parse(text)[0].node, definition)


def parsed_expression(text: str, definition: Definition) -> Node:
    """Parse a stored expression into a new, marked tree."""
    value: Node = parsed(f"SELECT {text}", definition)["SelectStmt"]["targetList"][0]["ResTarget"]["val"]
    return value


def assigned(value: Node, type_oid: int, typmod: int = -1, collation: str = "") -> Node:
    """Wrap a marked tree in an assignment cast that does not appear in printed SQL.

    The cast gets the tree's definition, so a literal under it is parsed with the tree's bindings.
    """
    cast = {"arg": value, "type": type_oid, "typmod": typmod, "collation": collation}
    return {"AssignedExpr": {**cast, MARK: definition_of(*value.values())}}


def expression_tree(text: str) -> Node:
    """Parse a table, domain or parameter expression, as stored in its descriptor, into a new tree."""
    stored = unpacked(text)
    if stored is None:
        return parsed_expression(text, _SPELLED)
    definition = _StoredExpression(stored)
    value, result = parsed_expression(stored.text, definition), definition.recall(Sort.TYPE, ())
    return value if result is None else assigned(value, result.oid)


@lru_cache(maxsize=1024)
def stored_expression(text: str) -> Node:
    """Like `expression_tree`, but the result is cached and shared."""
    return expression_tree(text)


@lru_cache(maxsize=1024)
def _stored_query(text: str, bindings: Bindings | None) -> Node:
    return parsed(text, stored_definition(bindings))


def select_of(view: View) -> Node:
    """The cached, shared parse tree of a view's or policy's query."""
    select: Node = _stored_query(view.query, view.bindings)["SelectStmt"]
    return select


def relation_of(catalog: CatalogSnapshot, node: Node, path: Sequence[str]) -> Any:
    """The relation of a RangeVar, or None."""
    return definition_of(node).relation(catalog, node.get("schemaname"), node["relname"], path)


def relations_read(query: View | Rule) -> Collection[int]:
    """The oids of the relations that a stored text reads or modifies.

    Unlike `depends_on`, this omits relations that are only named by its constants.
    """
    return query.depends_on if query.bindings is None else query.bindings.oids(Sort.RELATION)


def is_unbound(error: QueryError) -> bool:
    """Whether an error means that a stored text no longer binds, as can happen after DDL in an earlier release."""
    return error.sqlstate.startswith(("42", "0A", "22", "3F"))
