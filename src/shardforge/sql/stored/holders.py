"""Looks up rules and policies by oid, for functions such as pg_get_ruledef.

Rules and policies are stored inside the definition of their table or view (their holder). A reverse index of the
catalog snapshot finds the holder without scanning all relations.
"""

from __future__ import annotations

from shardforge.sql.catalog.descriptors import Policy, Sequence, Table, View
from shardforge.sql.catalog.kinds import StoredRelation
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.catalog.snapshot import CatalogSnapshot


def rewrite_oid(view_oid: int) -> int:
    """A stable oid for a view's pg_rewrite row."""
    return 0x3000_0000 | view_oid % 0x0FFF_FFFF


def rule_by_oid(catalog: CatalogSnapshot, oid: int) -> tuple[Table | View, Rule] | None:
    """Look up a user-defined rule by oid, together with its relation."""
    return next(((holder, rule) for holder in _holders(catalog, oid) for rule in holder.rules if rule.oid == oid), None)


def view_by_rule(catalog: CatalogSnapshot, oid: int) -> Table | View | None:
    """Look up a view or materialized view by the oid of its _RETURN rule."""
    return next((holder for holder in _holders(catalog, oid) if rewrite_oid(holder.id) == oid), None)


def policy_by_oid(catalog: CatalogSnapshot, oid: int) -> tuple[Table, Policy] | None:
    """Look up a policy by oid, together with its table."""
    tables = (holder for holder in _holders(catalog, oid) if isinstance(holder, Table))
    return next(((table, policy) for table in tables for policy in table.policies if policy.oid == oid), None)


def _holders(catalog: CatalogSnapshot, oid: int) -> list[Table | View]:
    return [one for one in catalog.referring((oid,), _held_by) if not isinstance(one, Sequence)]


def _held_by(relation: StoredRelation) -> list[int]:
    if isinstance(relation, Sequence):
        return []
    found = [rule.oid for rule in relation.rules]
    if isinstance(relation, View) or relation.query is not None:
        found.append(rewrite_oid(relation.id))
    if isinstance(relation, Table):
        found += [policy.oid for policy in relation.policies]
    return found
