"""Plans the restore of one table as a copy that shares nothing with any existing table.

The copy is a *family*: the table, its partitions or inheritance children, and their sequences and statistics. A *link*
ties objects that are altered or dropped together, such as a table and its partitions. Links within the family are kept.
Every link to another object is cut, and reported in a notice.

The steps are to collect the family, assign free names, remove the parts whose references cannot be satisfied, and let
`Dependencies` provide the types and functions that the rest uses.

PURE.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from copy import deepcopy
from typing import Any, NamedTuple

from msgspec.structs import replace

from shardforge.backup.dependencies import Dependencies
from shardforge.backup.names import Names, Object, cut, described, readings, unquoted
from shardforge.backup.omissions import Notices, Omitted
from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Check, Column, Policy, Schema, Table, View
from shardforge.sql.catalog.descriptors import Sequence as SequenceDescriptor
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.inheritance import Descent, Inheritance
from shardforge.sql.catalog.named_objects import ExtendedStatistics
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.parse import deparse_statement
from shardforge.sql.parse.statements import parse_query
from shardforge.sql.stored.references import (
    Kind,
    MissingError,
    Omission,
    Reference,
    own_oids,
    pruned,
    references,
)

Member = Table | SequenceDescriptor | ExtendedStatistics


class TableCopy(NamedTuple):
    """The objects that the restore of a table creates. They have their new names, but still the backup's oids."""

    made: list[Object]
    lent: dict[int, int]
    namesakes: dict[int, int]
    namesake: Callable[[int], int | None]
    """`lent`, `namesakes` and `namesake` are as in `Dependencies`."""
    notices: Notices


def table_copy(objects: Sequence[Object], snapshot: CatalogSnapshot, table_name: str, name: str) -> TableCopy:
    """Plan the restore of one table from a database's `objects` into an existing database.

    An empty `name` keeps the table's name. Raises QueryError 42P01 if there is no such table, 42P07 if the name is
    taken, and 42704 if a required dependency is unavailable.
    """
    return _Family(objects, snapshot, table_name, name).copy()


class _Family:
    """A table of a backup, with the objects that are restored along with it."""

    def __init__(self, objects: Sequence[Object], snapshot: CatalogSnapshot, table_name: str, name: str) -> None:
        self._objects = objects
        self._schemas = {found.id: found for found in objects if isinstance(found, Schema)}
        self._objects_by_oid = {oid: found for found in objects for oid in own_oids(found)}
        self._names = Names(snapshot, self._schemas)
        self._notices: Notices = {}
        self._root = root = self._table_named(table_name)
        self._name = cut(unquoted(name)) or root.name
        if not self._names.is_free(root, self._name):
            hint = f"Give it another name: --as {self._name}_restored"
            raise QueryError(f'relation "{self._name}" already exists', "42P07", hint=hint)
        self._tables = self._with_descendants()
        self._members: list[Member] = [*self._tables.values(), *self._sequences_and_statistics()]
        self._new_names = {one.id: self._names.take(one, self._preferred_name(one)) for one in self._members}
        self._own = {oid for one in self._members for oid in own_oids(one)}
        renamed = {oid for one in self._members if self._new_names[one.id] != one.name for oid in own_oids(one)}
        self._around = Dependencies(snapshot, self._names, self._objects_by_oid, self._own, renamed)

    def copy(self) -> TableCopy:
        """Return the plan. Raises QueryError 42704."""
        around, copies = self._around, []
        try:
            for member in self._members:
                new = self._table(member) if isinstance(member, Table) else self._copy_dependent(member)
                if new is not None:
                    around.provide(new)
                    copies.append(new)
        except MissingError as error:
            message = f"the table needs {around.describe(error.reference.oid)}"
            raise QueryError(message, "42704", hint="Restore the whole database under another name.") from None
        notices = self._notices | around.notices | dict.fromkeys(self._referrer_notices())
        return TableCopy([*around.made.values(), *copies], around.lent, around.namesakes, around.namesake, notices)

    # ---- members of the family -------------------------------------------------------------------

    def _table_named(self, table_name: str) -> Table:
        tables = (found for found in self._objects if isinstance(found, Table) and found.schema_id in self._schemas)
        by_name = {(self._schemas[table.schema_id].name, table.name): table for table in tables}
        for reading in readings(table_name):
            if reading in by_name:
                return by_name[reading]
        raise QueryError(f'the backup has no table "{table_name}" at that time', "42P01")

    def _with_descendants(self) -> dict[int, Table]:
        """Return the table and its descendants, which are the tables whose rows a query of it returns."""
        found: dict[int, Table] = {}
        pending: list[Object] = [self._root]
        for table in pending:
            if isinstance(table, Table) and table.id not in found:
                found[table.id] = table
                children = () if table.inheritance is None else table.inheritance.children
                pending += [self._objects_by_oid[oid] for oid in (*table.partitions, *children)]
        return found

    def _sequences_and_statistics(self) -> Iterator[Member]:
        """The sequences and statistics of the tables."""
        users = self._using_columns() if self._name != self._root.name else {}
        for found in self._objects:
            if isinstance(found, SequenceDescriptor | ExtendedStatistics) and self._is_linked(found):
                yield found
            elif isinstance(found, SequenceDescriptor) and found.id in users:
                # The table uses a sequence that it does not own. A renamed copy gets its own sequence, so that it does
                # not use up the values of other tables. A table restored under its old name does not get here: it
                # replaces the original, and keeps sharing the sequence so as not to repeat those tables' values.
                table, column = users[found.id]
                yield replace(found, schema_id=table.schema_id, owned_by=(table.id, column.id), identity=False)

    def _is_linked(self, found: Object) -> bool:
        return any(kind is Kind.LINK and oid in self._tables for kind, oid in references(found))

    def _using_columns(self) -> dict[int, tuple[Table, Column]]:
        """Map the oid of each object that a column uses to the first such column."""
        found: dict[int, tuple[Table, Column]] = {}
        for table in self._tables.values():
            for column in table.columns:
                for kind, oid in references(column):
                    if kind is Kind.USE:
                        found.setdefault(oid, (table, column))
        return found

    def _preferred_name(self, member: Member) -> str:
        """Return a member's preferred name. If the table is renamed, its descendants are named after the new name."""
        old = self._root.name
        if not isinstance(member, Table) or self._name == old:
            return member.name
        return self._name + (member.name.removeprefix(old) if member.name.startswith(old) else f"_{member.name}")

    # ---- the copies ------------------------------------------------------------------------------

    def _copy_dependent(self, old: SequenceDescriptor | ExtendedStatistics) -> Object | None:
        new = replace(old, name=self._new_names[old.id])
        missing = next((one for one in references(new) if not self._around.has(one)), None)
        if missing is not None:
            kind = Omitted.SEQUENCES if isinstance(old, SequenceDescriptor) else Omitted.STATISTICS
            self._notices[f"{described(old)} is left out: it needs {self._around.describe(missing.oid)}"] = kind
            return None
        if old is not self._objects_by_oid[old.id]:
            self._notices[f'{described(old)} is not shared: the copy has its own, "{new.name}"'] = None
        return new

    def _table(self, old: Table) -> Table:
        """Return the copy of a table, and add notices for the parts that it loses. Raises MissingError."""
        new, omissions = pruned(replace(old, triggers=(), rules=(), policies=()), self._around.has)
        self._notices.update(notice for omission in omissions for notice in self._omission_notices(old, omission))
        # Triggers and rules would write to the existing tables that their definitions name.
        triggers = (one for one in old.triggers if one.parent not in self._own)
        self._notices |= {f'trigger "{one.name}" is left out': Omitted.TRIGGERS for one in triggers}
        self._notices |= {f'rule "{one.name}" is left out': Omitted.RULES for one in old.rules}
        name = self._new_names[old.id]
        if name != old.name and old is not self._root:
            self._notices[f'{described(old)} is restored too, as "{name}"'] = None
        new = self._with_free_names(old, replace(new, name=name, policies=self._policies(old)))
        query = None if new.query is None else replace(new.query, name=name)
        return replace(new, query=query, populated=new.populated or query is None, inheritance=self._inheritance(new))

    def _omission_notices(self, table: Table, omission: Omission) -> Iterator[tuple[str, Omitted]]:
        """Yield the notice for a part that a table has lost. A link that only mirrors another link has no notice."""
        holder, field, value, cause = omission
        needs = f"it needs {self._around.describe(cause.oid)}"
        if isinstance(value, ForeignKey | Index) and value.parent in self._own:
            return
        if isinstance(value, ForeignKey):
            yield (
                f'foreign key "{value.name}" is left out: its rows may not be in the other table',
                Omitted.FOREIGN_KEYS,
            )
        elif isinstance(value, Index):
            yield f'index "{value.name}" is left out: {needs}', Omitted.INDEXES
        elif isinstance(value, Check):
            yield f'check constraint "{value.name}" is left out: {needs}', Omitted.CHECKS
        elif isinstance(holder, Column):
            yield f'the default of column "{holder.name}" is left out: {needs}', Omitted.DEFAULTS
        elif field == "query":
            yield f"{described(table)} is restored as a plain table: {needs}", Omitted.QUERIES
        elif field == "bound":
            parent = described(self._objects_by_oid[cause.oid])
            remedy = "use ATTACH PARTITION to attach it again"
            yield f"{described(table)} is no longer a partition of {parent}: {remedy}", Omitted.PARENTS
        elif field == "parents":
            parent = described(self._objects_by_oid[cause.oid])
            remedy = "use INHERIT to add the parent again"
            yield f"{described(table)} no longer inherits from {parent}: {remedy}", Omitted.PARENTS
        elif cause.kind is not Kind.LINK:
            yield f'"{field}" of {described(table)} is left out: {needs}', Omitted.PARTS

    def _with_free_names(self, old: Table, new: Table) -> Table:
        """Give the copy's indexes names that no existing relation has. Constraint comments follow the renaming."""
        names = {index.name: self._names.take(new, index.name) for index in new.indexes if index.name}
        gone = old.constraint_names() - new.constraint_names()
        return replace(
            new,
            indexes=tuple(replace(index, name=names.get(index.name, "")) for index in new.indexes),
            constraint_comments={names.get(k, k): text for k, text in old.constraint_comments.items() if k not in gone},
        )

    def _inheritance(self, table: Table) -> Inheritance | None:
        """Recompute a table's inheritance from its remaining parents. Whatever none of them provides becomes local."""
        inheritance = table.inheritance or Inheritance()
        if not inheritance.parents and not inheritance.children:
            return None
        parents = [self._tables[oid] for oid in inheritance.parents]
        columns = [column.name for parent in parents for column in parent.columns if not column.dropped]
        checks = [check.name for parent in parents for check in parent.checks if not check.no_inherit]
        return replace(
            inheritance,
            columns=_descents(inheritance.columns, {one.id: columns.count(one.name) for one in table.columns}),
            checks=_descents(inheritance.checks, {one.oid: checks.count(one.name) for one in table.checks}),
        )

    def _policies(self, table: Table) -> tuple[Policy, ...]:
        """Return the policies that the copy can keep. They never expose a row that the original policies hid."""
        kept = []
        for policy in table.policies:
            try:
                kept.append(replace(policy, using=self._query(policy.using), check=self._query(policy.check)))
            except MissingError as error:
                needed = self._around.describe(error.reference.oid)
                self._notices[f'policy "{policy.name}" is left out: it needs {needed}'] = Omitted.POLICIES
                if not policy.permissive:
                    notice = (
                        f"all policies of {described(table)} are left out: a restrictive policy could not be restored"
                    )
                    self._notices[notice] = Omitted.POLICIES
                    return ()
        return tuple(kept)

    def _query(self, query: View | None) -> View | None:
        """Rewrite a policy's query to use the copies. A query without bindings keeps the old names as aliases.

        Raises MissingError.
        """
        if query is None:
            return None
        follows = self._tables if query.bindings is None else self._own
        pruned(query, lambda reference: reference.oid in follows or self._around.has(reference))
        tables = (self._tables[oid] for oid in query.depends_on if oid in self._tables)
        renamed = {(self._schemas[t.schema_id].name, t.name): t.id for t in tables if self._new_names[t.id] != t.name}
        if not renamed or query.bindings is not None:
            return query
        tree, aliases = deepcopy(parse_query(query.query)), set(query.former_names)
        for node in _nodes(tree, "ColumnRef"):
            qualifier = tuple(field.get("String", {}).get("sval") for field in node["fields"][:-1])[-2:]
            if qualifier in renamed:  # a schema-qualified column reference cannot be redirected by an alias
                raise MissingError(Reference(Kind.NAMED, renamed[qualifier]))
        for node in _nodes(tree, "RangeVar"):
            if (oid := renamed.get((node.get("schemaname", ""), node["relname"]))) is not None:
                if "alias" not in node:
                    node["alias"] = {"aliasname": node["relname"]}
                    aliases.add(node["relname"])
                node["relname"] = self._new_names[oid]
        return replace(query, query=deparse_statement(tree), former_names=tuple(sorted(aliases)))

    def _referrer_notices(self) -> Iterator[str]:
        """Yield notices for the backup's other objects that referred to a table of the family."""
        for found in self._objects:
            if found.id in self._own or found.id in self._around.made:
                continue
            for key in found.foreign_keys if isinstance(found, Table) else ():
                if key.target in self._tables and not key.parent:
                    yield f'foreign key "{key.name}" of {described(found)} does not refer to the restored table'
            part = found.query if isinstance(found, Table) else found
            if part is not None and any(oid in self._tables for _, oid in references(part)):
                yield f"{described(found)} does not refer to the restored table"


def _descents(old: Mapping[int, Descent], parents: Mapping[int, int]) -> dict[int, Descent]:
    return {key: Descent(parents[key], descent.local) for key, descent in old.items() if parents.get(key)}


def _nodes(tree: Any, kind: str) -> Iterator[dict[str, Any]]:
    """The nodes of one kind in a parse tree."""
    if isinstance(tree, dict) and kind in tree:
        yield tree[kind]
    for inner in tree.values() if isinstance(tree, dict) else tree if isinstance(tree, list) else ():
        yield from _nodes(inner, kind)
