"""Looks up the comments on objects, for obj_description."""

from __future__ import annotations

from typing import Final

from shardforge.sql.catalog.descriptors import Sequence, Table, View
from shardforge.sql.catalog.kinds import IndexRelation
from shardforge.sql.catalog.large_objects import tables_of
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.stored.holders import policy_by_oid, rule_by_oid
from shardforge.sql.stored.listed_not_nulls import not_null_by_oid
from shardforge.sql.virtual.comments import system_descriptions

_NAMED_OBJECT_CATALOGS: Final = (
    None,
    "pg_collation",
    "pg_opclass",
    "pg_opfamily",
    "pg_statistic_ext",
    "pg_ts_config",
    "pg_ts_dict",
    "pg_publication",
    "pg_subscription",
)


def comment_on(snapshot: CatalogSnapshot, oid: int, catalog: str | None) -> str | None:
    """Return an object's comment. `catalog` names the catalog table that lists the object, or is None for any."""
    if catalog in (None, "pg_class"):
        relation = snapshot.relation_by_id(oid)
        if isinstance(relation, IndexRelation):
            return relation.index.comment
        if isinstance(relation, (Table, View, Sequence)):
            return relation.comment
    if catalog in (None, "pg_namespace"):
        schema = snapshot.schema_by_id(oid)
        if schema is not None and schema.comment is not None:
            return schema.comment
    if catalog in (None, "pg_type"):
        found = snapshot.type_by_id(oid)
        if found is not None:
            return found.comment if found.id == oid else None
    extension = snapshot.extensions.get(oid) if catalog in (None, "pg_extension") else None
    if extension is not None:
        return extension.comment
    if catalog in (None, "pg_proc"):
        known_routine = snapshot.routines.get(oid)
        if known_routine is not None:
            return known_routine.routine.comment
    if catalog in (None, "pg_operator"):
        known_operator = next((own for _, own in snapshot.routines.operators() if own.oid == oid), None)
        if known_operator is not None:
            return known_operator.comment
    known_object = snapshot.objects.get(oid) if catalog in _NAMED_OBJECT_CATALOGS else None
    if known_object is not None:
        return known_object.comment
    if catalog in (None, "pg_trigger"):
        known_trigger = snapshot.parts.triggers.get(oid)
        if known_trigger is not None:
            return known_trigger[1].comment
    if catalog in (None, "pg_rewrite"):
        known_rule = rule_by_oid(snapshot, oid)
        if known_rule is not None:
            return known_rule[1].comment
    if catalog in (None, "pg_policy"):
        known_policy = policy_by_oid(snapshot, oid)
        if known_policy is not None:
            return known_policy[1].comment
    if catalog in (None, "pg_constraint"):
        comment = _constraint_comment(snapshot, oid)
        if comment is not None:
            return comment
    if catalog == "pg_largeobject":
        tables = tables_of(snapshot)
        return None if tables is None else tables.metadata.column_comments.get(oid)
    known = snapshot.virtual.get(("pg_catalog", catalog or ""))
    return None if known is None else system_descriptions().get((known.id, oid))


def _constraint_comment(snapshot: CatalogSnapshot, oid: int) -> str | None:
    found = snapshot.parts.constraints.get(oid) or not_null_by_oid(snapshot, oid)
    if found is None:
        return None
    holder, part = found
    if isinstance(holder, Table):
        return holder.constraint_comments.get(part.name)
    return holder.constraint_comments.get(oid)
