"""Finds the objects that a DROP removes, by a depth-first search of the dependency graph. PURE.

An object that exists only as an implementation detail of an *owner*, such as the index of a constraint or a member of
an extension, cannot be named in a DROP. If the search reaches it through a dependency, the owner is dropped too.
The search visits newer dependents first, so that its reports have the same order as PostgreSQL's.

Source: PostgreSQL 15, src/backend/catalog/dependency.c (findDependentObjects, reportDependentObjects).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.catalog.descriptors import Table, View
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.objects.addresses import Address, Located, address_of, creation_order
from shardforge.sql.objects.graph import Edge, Graph, unique_indexes
from shardforge.sql.objects.identities import describe
from shardforge.sql.stored.references import (
    AUTO,
    INTERNAL,
    MEMBER,
    NORMAL,
    PARTITION,
    PARTITION_TABLE,
    REPLACEABLE,
    REQUIRED,
)

REPORTED_MAX: Final = 100
"""The number of dependents that a message lists."""

_NAMED: Final = "named"
_SUBOBJECT: Final = "subobject"
_SILENT: Final = frozenset({_NAMED, _SUBOBJECT, AUTO, INTERNAL, MEMBER, PARTITION, PARTITION_TABLE})
"""An object that was reached in any of these ways is dropped without CASCADE, and is not reported."""


@dataclass(slots=True)
class _Target:
    address: Address
    reached_by: set[str]
    """The types of the edges that led to the object."""
    cause: Address | None
    """The object from which it was first reached."""
    partition_of: Address | None
    """The object on the partitioned table of which this one is a clone."""


class Cascade:
    """The objects that must be dropped together with some named ones."""

    def __init__(
        self, catalog: CatalogSnapshot, search_path: Sequence[str], named: Sequence[Address], installing: int = 0
    ) -> None:
        """The script of the extension `installing` may drop its own members. Raises: 2BP01."""
        self._catalog, self._path, self._installing = catalog, search_path, installing
        self._graph = Graph(catalog)
        self._named = dict.fromkeys(named)
        self._reached: dict[Address, dict[Address, _Target]] = {}
        """The objects reached so far. A relation and its columns share one entry."""
        self._targets: list[_Target] = []
        self._deferred: list[Edge] = []
        """The REQUIRED and REPLACEABLE edges, whose effect depends on what else is dropped."""
        for address in named:
            self._search(address, _NAMED, None)
        for target in self._targets:  # a view cannot lose a single column
            if target.address != target.address.whole and self._has_query(target.address.whole):
                self._search(target.address.whole, NORMAL, target.cause)
        for edge in self._deferred:
            if edge.type == REPLACEABLE and not self._keeps_an_index(edge.dependent):
                self._search(edge.dependent, NORMAL, edge.referenced)
        self._check()

    @property
    def addresses(self) -> list[Address]:
        """All objects to drop, each after its dependents."""
        return [target.address for target in self._targets]

    @property
    def normal(self) -> set[Address]:
        """The objects that a normal dependency led to."""
        return {target.address for target in self._targets if NORMAL in target.reached_by}

    @property
    def stored(self) -> list[Located]:
        """The definitions of those objects. The members of built-in extensions have none."""
        return [found for target in self._targets if (found := self._graph.locate(target.address))]

    def _has_query(self, address: Address) -> bool:
        relation = self._catalog.relations_by_id.get(address.oid)
        return isinstance(relation, View) or (isinstance(relation, Table) and relation.query is not None)

    def _keeps_an_index(self, address: Address) -> bool:
        """Whether one of the unique indexes that can support a foreign key survives."""
        key = self._catalog.parts.constraints[address.oid][1]
        assert isinstance(key, ForeignKey), "only foreign keys have replaceable edges"
        target = self._catalog.table_by_id(key.target)
        indexes = [] if target is None else unique_indexes(target, key.target_columns)
        return any(address_of(index) not in self._reached for index in indexes)

    def _search(self, address: Address, how: str, cause: Address | None) -> None:
        """Run `_visit` with an explicit stack, because a chain of dependents may exceed the recursion limit."""
        stack = [iter([(address, how, cause)])]
        while stack:
            step = next(stack[-1], None)
            if step is None:
                stack.pop()
            elif not self._is_reached(step[0], step[1]):
                yield_point()
                stack.append(self._visit(*step))

    def _is_reached(self, address: Address, how: str) -> bool:
        """Whether an object, or the relation of a column, was reached before. If so, record the additional edge."""
        whole = address.whole
        group = self._reached.get(whole)
        if group is None:
            return False
        if address in group:
            group[address].reached_by.add(how)
        return address in group or whole in group

    def _visit(
        self, address: Address, how: str, cause: Address | None
    ) -> Iterator[tuple[Address, str, Address | None]]:
        """Add an object after its dependents. Yields the arguments of the nested visits."""
        edges = self._graph.requirements(address)
        partition_of = next((edge.referenced for edge in edges if edge.type == PARTITION), None)
        owners = [edge.referenced for edge in edges if edge.type == MEMBER and edge.referenced.oid != self._installing]
        owners += [edge.referenced for edge in edges if edge.type == INTERNAL]
        if cause is None and owners:
            if any(owner in self._named or owner.whole in self._named for owner in owners):
                return  # the search reaches it again from its owner
            raise self._required_by(address, partition_of or owners[0])
        for owner in owners:
            if not self._is_reached(owner, ""):
                yield owner, NORMAL, cause
                if self._is_reached(address, how):
                    return
        target = _Target(address, {how}, cause, partition_of)
        group = self._reached.setdefault(address.whole, {})
        for column in group.values() if address == address.whole else ():
            column.reached_by.add(_SUBOBJECT)
        group[address] = target
        incoming = self._graph.dependents(address)
        for edge in sorted(incoming, key=lambda one: creation_order(one.dependent), reverse=True):
            if edge.type in (REQUIRED, REPLACEABLE):
                self._deferred.append(edge)
            else:
                yield edge.dependent, edge.type, address
        self._targets.append(target)

    def _describe(self, address: Address) -> str:
        return describe(self._catalog, self._path, address)

    def _required_by(self, address: Address, owner: Address, hint: str = "") -> QueryError:
        name = self._describe(owner)
        message = f"cannot drop {self._describe(address)} because {name} requires it"
        return QueryError(message, "2BP01", hint=hint or f"You can drop {name} instead.")

    def _check(self) -> None:
        """Raise 2BP01 if a partition would lose a clone of its parent's object, or a table its hash function."""
        for target in self._targets:
            if target.partition_of is not None and target.reached_by.isdisjoint((PARTITION, PARTITION_TABLE)):
                raise self._required_by(target.address, target.partition_of)
        for edge in self._deferred:
            # PostgreSQL keeps such a table, so its rows must not be lost.
            if edge.type == REQUIRED and not self._is_reached(edge.dependent, ""):
                hint = "The function assigns rows to partitions. Drop the table first."
                raise self._required_by(edge.referenced, edge.dependent, hint)

    def report(self, *, cascade: bool) -> tuple[str, str] | None:
        """The message and detail of the notice that lists the dependents. Raises: 2BP01 instead, unless `cascade`."""
        found = [one for one in reversed(self._targets) if one.cause and one.reached_by.isdisjoint(_SILENT)]
        if not found:
            return None
        listed, others = found[:REPORTED_MAX], len(found) - REPORTED_MAX
        rest = [f"and {others} other object{'s' * (others > 1)}"] if others > 0 else []
        if cascade:
            lines = [f"drop cascades to {self._describe(one.address)}" for one in listed] + rest
            return (f"drop cascades to {len(found)} other objects", "\n".join(lines)) if lines[1:] else (lines[0], "")
        lines = [f"{self._describe(one.address)} depends on {self._describe(one.cause)}" for one in listed if one.cause]
        first, *more = self._named
        subject, pronoun = ("desired object(s)", "them") if more else (self._describe(first), "it")
        raise QueryError(
            f"cannot drop {subject} because other objects depend on {pronoun}",
            "2BP01",
            detail="\n".join(lines + rest),
            hint="Use DROP ... CASCADE to drop the dependent objects too.",
        )
