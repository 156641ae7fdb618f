"""Changes or removes an object inside the descriptor that holds it. PURE."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from shardforge.sql.catalog import kinds
from shardforge.sql.catalog.descriptors import Column, CompositeType, Table, Trigger
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import Descriptor, declared_kind
from shardforge.sql.objects.addresses import Located, implied


def next_version(holder: Descriptor) -> Descriptor:
    """The descriptor with its version raised. Schemas, databases, roles and extensions have no such counter."""
    found: Any = holder
    return replace(found, version=found.version + 1) if isinstance(getattr(found, "version", None), int) else holder


def with_fields(found: Located, **fields: Any) -> Descriptor:
    """The holder after some fields of an object have changed."""
    holder: Descriptor = found.holder
    part: object = found.part
    if part is holder:
        return replace(holder, **fields)
    field = declared_kind(part).field
    return replace(
        holder,
        **{field: tuple(replace(one, **fields) if _is_same(one, part) else one for one in getattr(holder, field))},
    )


def _is_same(one: Any, other: Any) -> bool:
    """Whether two parts of one field are the same object. A column may have lost its default in between."""
    return bool(one.id == other.id) if isinstance(one, Column) else one is other


def without_parts(holder: Descriptor, parts: Iterable[Located]) -> Descriptor:
    """The holder without some parts. Of a constraint with an index, this removes only the comment."""
    removed: defaultdict[str, set[int]] = defaultdict(set)
    for address, _, part in parts:
        if address.catalog == kinds.ATTRDEF:
            holder = with_fields(Located(address, holder, part), default=None)
            continue
        if address.catalog == kinds.CONSTRAINT:
            holder = with_comment(Located(address, holder, part), None)
        if not address.column and not isinstance(part, Index):  # a NOT NULL constraint is removed with its column
            removed[declared_kind(part).field].add(address.oid)
    for field, oids in removed.items():
        numbered = enumerate(getattr(holder, field), 1)  # the oid of default privileges is their position
        holder = replace(holder, **{field: tuple(one for at, one in numbered if getattr(one, "oid", at) not in oids)})
    return holder


def with_attributes(found: CompositeType, columns: tuple[Column, ...]) -> CompositeType:
    """A composite type with other attributes. Removed ones lose their comments, because their numbers are reused."""
    comments = {one.id: found.column_comments[one.id] for one in columns if one.id in found.column_comments}
    return replace(found, columns=columns, column_comments=comments)


def _comment_entry(found: Located) -> tuple[str, Any] | None:
    """The holder's map, and the key in it, for the comment on a column, a constraint or an implied object."""
    address, holder, part = found
    if address.catalog == kinds.CONSTRAINT and not isinstance(part, Trigger):
        return "constraint_comments", part.name if isinstance(holder, Table) else address.oid
    if address.catalog == kinds.CLASS and address.column:
        return "column_comments", address.column
    return next((("implied_comments", key) for key, one in implied(holder).items() if one == address), None)


def _comment_field(found: Located) -> str:
    """The field of `found.part` with the comment on any other object. Empty if there is no such field."""
    address, holder, part = found
    if address.catalog == kinds.CONSTRAINT:
        return "constraint_comment"
    return "comment" if part is not holder or found.is_holder else ""


def comment_of(found: Located) -> str | None:
    """An object's comment."""
    if (entry := _comment_entry(found)) is not None:
        comments: dict[Any, str] = getattr(found.holder, entry[0])
        return comments.get(entry[1])
    return getattr(found.part, _comment_field(found), None)


def with_comment(found: Located, text: str | None) -> Descriptor:
    """The holder after an object's comment is set, or removed if `text` is None."""
    if (entry := _comment_entry(found)) is None:
        return with_fields(found, **{_comment_field(found): text})
    field, key = entry
    comments = {known: other for known, other in getattr(found.holder, field).items() if known != key}
    if text is not None:
        comments[key] = text
    return replace(found.holder, **{field: comments})
