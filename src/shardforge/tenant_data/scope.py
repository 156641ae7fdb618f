"""Decides which tables hold a tenant's rows. PURE.

A *member* is such a table. A *keyed* member has the tenant's columns. A *dependent* member lacks them, and its rows
belong to the tenant whose rows they refer to. The types of shard keys are no evidence, because user 7 is not tenant 7.

A member that the definitions suggest, but do not prove, has a *doubt*. So does every member that is found through it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import NamedTuple

from shardforge.errors import QueryError
from shardforge.migration.tables import with_descendants
from shardforge.tenancy.naming import is_incidental, is_named_after, names_tenant, stem_of
from shardforge.tenant_data.schema import INTEGERS, ForeignKey, Names, Schema, Table


class Member(NamedTuple):
    """A table that holds rows of tenants. A partitioned table stands for all its partitions."""

    table: Table
    key: Names = ()
    """The columns that name the tenant."""
    owners: tuple[ForeignKey, ...] = ()
    """Without a key, the foreign keys that decide: a row is the tenant's if it refers to that tenant and no other."""
    doubt: str = ""


class Scope(NamedTuple):
    """The relations that hold the rows of one kind of tenant."""

    schema: Schema
    members: dict[str, Member]
    """The members by name. Each follows its owners, and the other tables that it refers to unless they form a cycle."""
    views: list[Table]
    """The materialized views that may hold copies of the members' rows. Each follows those that it reads."""


def shard_key_of(schema: Schema, name: str) -> Member:
    """Return the member that a table's shard key defines. Raises QueryError 42P01, 42809."""
    if name not in schema.tables:
        raise QueryError(f"table {name} does not exist", "42P01")
    table = schema.tables[name]
    root = schema.tables[table.root]
    if not (table.shard_key or root.shard_key):
        raise QueryError(f"table {name} has no shard key", "42809")
    return Member(root, table.shard_key or root.shard_key)


def scope_of(schema: Schema, first: Member, excluded: Collection[str] = ()) -> Scope:
    """Find the relations that hold the same tenants as `first`, except those named in `excluded`."""
    search = _Search(schema, first, excluded)
    search.add_keyed()
    search.add_dependents()
    return Scope(schema, search.members, [view for view in _views(schema, search.members) if view.name not in excluded])


class _Search:
    """The members found so far."""

    def __init__(self, schema: Schema, first: Member, excluded: Collection[str]) -> None:
        self.members = {first.table.name: first}
        self._tables = {name: one for name, one in schema.tables.items() if one.root == name and name not in excluded}
        self._outgoing: dict[str, list[ForeignKey]] = defaultdict(list)
        for key in schema.foreign_keys:
            self._outgoing[key.table.root].append(key)
        self._partitions: dict[str, set[str]] = defaultdict(set)
        for table in schema.tables.values():
            if table.root != table.name and not table.partitioned:
                self._partitions[table.root].add(table.name)

    def _doubt_of_extent(self, key: ForeignKey) -> str:
        """Doubt a foreign key that only some partitions have. In the others, its columns may refer to another table."""
        root, meaning = key.table.root, (key.columns, key.target.root, key.target_columns)
        alike = {
            one.table.name
            for one in self._outgoing[root]
            if (one.columns, one.target.root, one.target_columns) == meaning
        }
        if root in alike or self._partitions[root] <= alike:
            return ""
        return f"only some partitions of {root} refer to {key.target.root}"

    def _others(self) -> list[Table]:
        return [table for name, table in self._tables.items() if name not in self.members]

    def add_keyed(self) -> None:
        """Add the tables that have the tenant's columns, using the strongest evidence first."""
        while True:
            linked = [_with_layout_doubt(one) for one in self._linked()]
            found = [one for one in linked if not one.doubt]
            if not found:
                namesakes = [_with_layout_doubt(one) for one in self._namesakes()]
                found = [one for one in namesakes if not one.doubt] or linked + namesakes
            if not found:
                break
            for one in sorted(found, key=lambda one: one.key != one.table.shard_key):
                self.members.setdefault(one.table.name, one)
        targets = {name: [key.target.root for key in self._outgoing[name]] for name in self.members}
        required = {(name, key.target.root) for name in targets for key in self._outgoing[name] if key.is_required}
        self.members = {name: self.members[name] for name in _targets_first(targets, required)}

    def _linked(self) -> Iterator[Member]:
        """Yield the tables whose columns mean the same as a member's key, by a foreign key or by inheritance."""
        names = {member.key for member in self.members.values() if _is_telling(member)}
        for member in self.members.values():
            for key in self._outgoing[member.table.name]:
                columns = _mapped(member.key, key.columns, key.target_columns)
                if columns and key.target.root in self._tables and key.target.root not in self.members:
                    doubt = _doubt_through(member) or self._doubt_of_extent(key)
                    yield Member(self._tables[key.target.root], columns, doubt=doubt)
        for table in self._others():
            for parent in filter(None, map(self.members.get, table.parents)):
                yield Member(table, parent.key, doubt=_doubt_through(parent))
            for key in self._outgoing[table.name]:
                target = self.members.get(key.target.root)
                if target is None or not (columns := _mapped(target.key, key.target_columns, key.columns)):
                    continue
                # A column such as `referred_by` holds a tenant's id, but does not say whose the row is.
                if columns == table.shard_key or columns in names or _is_named_after(columns, target.table):
                    doubt = _doubt_through(target) or self._doubt_of_extent(key) or _doubt_of_action(key, columns)
                    yield Member(table, columns, doubt=doubt)

    def _namesakes(self) -> Iterator[Member]:
        """Yield the tables that only a name connects to a member that is not in doubt."""
        ours = {origin for one in self.members.values() for origin in self._origins(one.table.name, one.key)}
        certain = [one for one in self.members.values() if not one.doubt]
        models = {(one.key, one.table.schema, _is_registry(one)): one for one in certain}.values()  # one of each kind
        found = [
            one
            for table in self._others()
            for model in models
            for one in self._resembling(table, model, has_registry=bool(ours))
            if _could_hold(one, model)
        ]
        theirs = [self._origins(one.table.name, one.key) for one in found]
        are_ambiguous = not ours and len(set().union(*theirs)) > 1
        for one, origins in zip(found, theirs, strict=True):
            if origins and are_ambiguous:
                yield one._replace(doubt="columns of that name refer to different tables")
            elif not (origins and ours) or origins & ours:
                yield one

    def _resembling(self, table: Table, model: Member, *, has_registry: bool) -> Iterator[Member]:
        unlinked = f"no foreign key links it to {model.table.name}"
        if _is_telling(model) and set(model.key) <= table.columns.keys():
            yield Member(table, model.key, doubt=_doubt_of_namesake(table, model))
        elif table.shard_key == model.key and any(map(stem_of, model.key)):
            yield Member(table, model.key, doubt=unlinked)
        elif not has_registry and len(table.primary_key) == 1 and _is_named_after(model.key, table):
            yield Member(table, table.primary_key, doubt=unlinked)
        elif _is_registry(model) and len(model.key) == 1:
            for name in table.columns:
                if is_named_after(name, model.table.bare_name) and not self._origins(table.name, (name,)):
                    yield Member(table, (name,), doubt=unlinked)

    def _origins(self, table: str, columns: Names) -> set[tuple[str, Names]]:
        """Return the keys that the columns refer to, directly or through other keys."""
        found: set[tuple[str, Names]] = set()
        pending, seen = [(table, columns)], {(table, columns)}
        while pending:
            table, columns = pending.pop()
            for key in self._outgoing[table]:
                target = key.target.root, _mapped(columns, key.columns, key.target_columns)
                if target[1] and len(key.columns) == len(columns):
                    found.add(target)
                if target[1] and target not in seen:
                    seen.add(target)
                    pending.append(target)
        return found

    def add_dependents(self) -> None:
        """Add the tables that refer to members. Each waits for the dependents that it refers to, except in a cycle."""
        references = {table.name: list(self._references(table)) for table in self._others()}
        edges = [(key.target.root, name) for name, keys in references.items() for key in keys]
        pending = with_descendants(self.members, edges) - self.members.keys()
        while pending:
            owners = {name: [key for key in references[name] if key.target.root in self.members] for name in pending}
            reached = sorted(name for name in pending if owners[name])
            complete = [
                name for name in reached if not {key.target.root for key in references[name]} & pending - {name}
            ]
            required = [name for name in reached if any(key.is_required for key in owners[name])]
            for name in complete or required or reached:
                self.members[name] = _with_layout_doubt(self._dependent(self._tables[name], owners[name]))
                pending.remove(name)

    def _references(self, table: Table) -> Iterator[ForeignKey]:
        """Yield the foreign keys that may make the table a dependent. A child table is treated like its parents."""
        for key in self._outgoing[table.name]:
            if not key.outlives:
                yield key
        for parent in filter(None, map(self._tables.get, table.parents)):
            yield from self._references(parent)

    def _dependent(self, table: Table, keys: list[ForeignKey]) -> Member:
        distinct = list({(key.columns, key.target.name, key.target_columns): key for key in keys}.values())
        certain = [key for key in distinct if not (self.members[key.target.root].doubt or self._doubt_of_extent(key))]
        if required := [key for key in certain if key.is_required and not any(map(is_incidental, key.columns))]:
            return Member(table, owners=tuple(required))
        owners = [key for key in distinct if key.is_required] or distinct
        target = self.members[owners[0].target.root]
        unproven = f"its rows refer to those of {target.table.name}, but need not belong to them"
        doubt = _doubt_through(target) or self._doubt_of_extent(owners[0]) or unproven
        return Member(table, owners=tuple(owners), doubt=doubt)


def _mapped(columns: Names, source: Names, target: Names) -> Names:
    """Translate columns from one side of a foreign key to the other. Empty if the key lacks one of them."""
    return tuple(target[source.index(name)] for name in columns) if set(columns) <= set(source) else ()


def _is_registry(member: Member) -> bool:
    """Whether the member has one row for each tenant."""
    return member.key == member.table.primary_key


def _is_named_after(columns: Names, table: Table) -> bool:
    return len(columns) == 1 and is_named_after(columns[0], table.bare_name)


def _is_telling(member: Member) -> bool:
    """Whether other columns of the key's name probably mean the tenant. That is not so for a table's `id` or `name`."""
    if _is_registry(member) and len(member.key) == 1:
        return names_tenant(member.key[0]) or _is_named_after(member.key, member.table)
    return any(map(stem_of, member.key))


def _could_hold(member: Member, model: Member) -> bool:
    """Whether the types of the member's key can store the values of the model's key."""
    types = ([one.table.columns[name].base_type for name in one.key] for one in (member, model))
    return all(
        ours == theirs or ours in ("text", "character varying", "bpchar") or {ours, theirs} <= {*INTEGERS, "numeric"}
        for ours, theirs in zip(*types, strict=True)
    )


def _doubt_through(member: Member) -> str:
    return member.doubt and f"it depends on the guess about {member.table.name}"


def _doubt_of_action(key: ForeignKey, columns: Names) -> str:
    """Doubt rows that are meant to outlive their tenant. A wider key refers to another row, not to the tenant."""
    if key.outlives and len(key.columns) == len(columns) and columns != key.table.shard_key:
        return f"{key.name} keeps its rows when the tenant is deleted"
    return ""


def _doubt_of_namesake(table: Table, model: Member) -> str:
    if table.shard_key != model.key:
        return f"it has {', '.join(model.key)}, but neither as its shard key nor in a foreign key to the tenant"
    if table.schema != model.table.schema or (_is_registry(model) and table.primary_key == model.key):
        return f"only the name of its shard key links it to {model.table.name}"
    return ""


def _with_layout_doubt(member: Member) -> Member:
    """Doubt a member whose shard key assigns its rows to another kind of tenant."""
    shard_key = member.table.shard_key
    if member.doubt or not shard_key or (member.key and set(member.key) <= set(shard_key)):
        return member
    return member._replace(doubt=f"it has another shard key, {', '.join(shard_key)}")


def _views(schema: Schema, members: dict[str, Member]) -> list[Table]:
    """A view that has the tenant's columns counts too, because it may read the members through a function."""
    keys = {member.key for member in members.values() if _is_telling(member)}
    held = {table.oid for table in schema.tables.values() if table.root in members}
    held |= {schema.tables[parent].oid for member in members.values() for parent in member.table.parents}
    held |= {view.oid for view in schema.views if any(set(key) <= view.columns.keys() for key in keys)}
    sources: dict[int, list[int]] = {
        oid: [] for oid in sorted(with_descendants(held, [(read, view) for view, read in schema.reads]))
    }
    for view, read in schema.reads:
        if view in sources:
            sources[view].append(read)
    views = {view.oid: view for view in schema.views}
    return [views[oid] for oid in _targets_first(sources) if oid in views]


def _targets_first[T](targets: dict[T, list[T]], required: Collection[tuple[T, T]] = ()) -> list[T]:
    """Sort the keys so that each follows its targets. A cycle loses one edge, if possible not a `required` one."""
    graph = {node: [one for one in dict.fromkeys(ends) if one in targets] for node, ends in targets.items()}
    while True:
        try:
            return list(TopologicalSorter(graph).static_order())
        except CycleError as error:
            node, target = min(pairwise(reversed(error.args[1])), key=lambda edge: edge in required)
            graph[node].remove(target)
