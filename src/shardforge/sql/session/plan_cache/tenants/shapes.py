"""Computes the *shape* of a relation: its definition with its oids and its schema's name removed. PURE.

The plan cache copies a plan from one schema to another only if their relations have the same shapes.

This module lists the fields that may differ between two relations of the same shape. All other fields must be equal,
including any that a later release adds.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from shardforge.encoding.storedtypes import ENUM_OIDS
from shardforge.sql.catalog.bindings import Bindings, Sort
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Sequence, Table, View
from shardforge.sql.catalog.expressions.form import unpacked
from shardforge.sql.catalog.kinds import StoredRelation
from shardforge.sql.catalog.sharing.libraries import is_unchecked
from shardforge.sql.session.plan_cache.tenants.mentions import stored_pieces
from shardforge.sql.types import oids

_RUNTIME_FIELDS: Final = ("acl", "comment", "version")
_ROW_RUNTIME_FIELDS: Final = (*_RUNTIME_FIELDS, "column_acls", "column_comments", "implied_comments")
_TABLE_RUNTIME_FIELDS: Final = (
    *("owner", "constraint_comments", "column_storage", "row_estimate"),
    *("storage_id", "epoch", "truncated_epoch", "written_epoch", "readable_from"),
)


class Shape(NamedTuple):
    """A relation's shape. For two relations with the same `digest`, the `oids` correspond by position."""

    digest: bytes
    oids: tuple[int, ...]


def shape_of(relation: StoredRelation, schema: str) -> Shape | None:
    """Return the shape of a relation in the named schema, or None if its plans cannot be shared."""
    if relation.temporary_session or (not isinstance(relation, Sequence) and relation.rules):
        return None
    blanks = _Blanks(schema)
    if isinstance(relation, Table):
        family = (relation.partitioning, relation.bound, relation.inheritance, relation.query)
        if any(part is not None for part in family) or is_unchecked(relation):
            return None
        blank = blanks.table(relation)
    elif isinstance(relation, View):
        blank = blanks.view(relation)
    else:
        blank = blanks.sequence(relation)
    encoded = msgspec.msgpack.encode((type(relation).__name__, blank))
    return Shape(blake2b(encoded, digest_size=32).digest(), tuple(blanks.oids)) if blanks.is_known else None


class _Blanks:
    """Copies descriptors with their oids and their schema's name blanked out, and collects the oids."""

    def __init__(self, schema: str) -> None:
        self._schema = schema
        self.oids: list[int] = []
        self.is_known = True

    def table(self, table: Table) -> Any:
        return self._blank(
            table,
            ("id", "schema_id", "type_oid", "array_type_oid", "referenced_by"),
            (*_ROW_RUNTIME_FIELDS, *_TABLE_RUNTIME_FIELDS),
            columns=self._columns(table),
            layouts=[[(attnum, self._type(oid)) for attnum, oid in layout] for layout in table.layouts],
            indexes=[self._index(index) for index in table.indexes],
            checks=[self._blank(one, ("oid",), expression=self._expression(one.expression)) for one in table.checks],
            foreign_keys=[self._blank(key, ("oid", "target")) for key in table.foreign_keys],
            triggers=self._triggers(table),
            policies=[self._policy(policy) for policy in table.policies],
        )

    def view(self, view: View, *ignored: str) -> Any:
        """Blank a view. The owner is kept, because that role's privileges and policies apply inside the view."""
        ignored += ("depends_on_routines",) if view.bindings else ()
        return self._blank(
            view,
            ("id", "schema_id", "type_oid", "array_type_oid"),
            (*_ROW_RUNTIME_FIELDS, "depends_on", "depends_on_columns", *ignored),
            columns=self._columns(view),
            query=self._text(view.query),
            bindings=view.bindings and self._bindings(view.bindings),
            search_path=[None if name == self._schema else name for name in view.search_path],
            triggers=self._triggers(view),
        )

    def _bindings(self, bindings: Bindings) -> Any:
        """Blank the oids of relations, keys and enums. Oid constants prevent sharing, as a cast could hide them."""
        self.is_known &= all(oid < FIRST_USER_OID for oid in bindings.oids(Sort.CONSTANT))
        names = [
            self._blank(
                name,
                (),
                written=[None if word == self._schema else word for word in name.written[:-1]] + [name.written[-1:]],
                types=list(map(self._oid if name.sort is Sort.CONSTRAINT else self._type, name.types)),
                oid=self._oid(name.oid) if name.sort in (Sort.RELATION, Sort.CONSTRAINT) else self._type(name.oid),
            )
            for name in bindings.names
        ]
        relations = bindings.oids(Sort.RELATION)
        return names, [self._blank(row, ("oid",) if row.oid in relations else ()) for row in bindings.rows]

    def sequence(self, sequence: Sequence) -> Any:
        """Blank a sequence. A plan depends only on its oid."""
        return self._blank(sequence, ("id", "schema_id"), (*_RUNTIME_FIELDS, "owner", "storage_id", "owned_by"))

    def _columns(self, relation: Table | View) -> list[Any]:
        return [
            self._blank(
                column,
                (),
                type_oid=self._type(column.type_oid),
                default=self._expression(column.default),
                generated=self._expression(column.generated),
            )
            for column in relation.columns
        ]

    def _index(self, index: Any) -> Any:
        parts = [self._blank(part, (), expression=self._expression(part.expression)) for part in index.columns]
        predicate = self._expression(index.predicate)
        return self._blank(index, ("id", "constraint_oid"), ("number", "comment"), columns=parts, predicate=predicate)

    def _triggers(self, relation: Table | View) -> list[Any]:
        """Blank the triggers. A trigger's function and arguments are read from the table's descriptor when it fires."""
        ignored = ("routine", "arguments", "comment", "constraint_comment")
        return [
            self._blank(one, ("oid",), ignored, condition=self._expression(one.condition)) for one in relation.triggers
        ]

    def _policy(self, policy: Any) -> Any:
        """Blank a policy. Its roles may differ, because `matching` compares which policies apply."""
        using, check = (query and self.view(query, "owner") for query in (policy.using, policy.check))
        return self._blank(policy, ("oid",), ("roles", "comment"), using=using, check=check)

    def _blank(self, descriptor: Any, oids: tuple[str, ...], ignored: tuple[str, ...] = (), **parts: object) -> Any:
        for name in oids:
            value = getattr(descriptor, name)
            parts[name] = [self._oid(one) for one in value] if isinstance(value, tuple) else self._oid(value)
        return replace(descriptor, **dict.fromkeys(ignored), **parts)

    def _type(self, oid: int) -> int | None:
        return self._oid(oid) if oid in ENUM_OIDS else oid

    def _oid(self, oid: int) -> int | None:
        if oid in ENUM_OIDS:  # an enum and its array type are substituted together
            self.oids += oid & ~1, oid | 1
            return -1 - oid % 2
        if oid < FIRST_USER_OID:
            return oid
        self.oids.append(oid)
        return None

    def _expression(self, text: str | None) -> object:
        """Blank an expression. A sequence can be substituted if the expression only calls nextval on it."""
        stored = None if text is None else unpacked(text)
        if stored is None:
            return self._text(text)
        sequences = {
            name.written[0]: name.oid
            for name in stored.bindings.names
            if name.sort is Sort.CONSTANT
            and name.types == (oids.REGCLASS,)
            and 0 < stored.text.count(f"nextval('{name.written[0]}'") == stored.text.count(f"'{name.written[0]}'")
        }
        others = [
            name for name in stored.bindings.names if name.sort is not Sort.CONSTANT or name.written[0] not in sequences
        ]
        return self._text(stored.text, sequences), self._bindings(replace(stored.bindings, names=tuple(others)))

    def _text(self, text: str | None, sequences: dict[str, int] | None = None) -> list[object] | None:
        if text is None:
            return None
        pieces = list(stored_pieces(text, self._schema, sequences))
        self.is_known &= None not in pieces
        return [self._oid(piece) if isinstance(piece, int) else piece for piece in pieces]
