"""Adds bindings to definitions stored by earlier releases.

A definition is stored SQL text, such as a view's query or a CHECK expression. Its bindings record which objects the
names in the text refer to (docs/internals/definitions.md#earlier-releases). A holder is the catalog object that
contains the definition.

A background job finds old definitions with `unconverted` and adds their bindings with `convert`. Until then they are
resolved by name, so a rename could change their meaning: if tables `a` and `b` swap names, an old view over `a` would
read the other table. Every DDL statement therefore ends by calling `convert_affected_definitions`, which converts the
affected definitions against the catalog as it was before the statement.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from itertools import starmap
from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.bind import BindEnvironment
from shardforge.sql.bind.definitions import is_unbound
from shardforge.sql.catalog.descriptors import Domain, Enum, Routine, RowType, Table, Trigger, View, fields_of
from shardforge.sql.catalog.expressions.contexts import (
    ExpressionContext,
    all_expressions_of,
    queries_in,
    with_expressions,
)
from shardforge.sql.catalog.expressions.form import has_bindings
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.kinds import Descriptor
from shardforge.sql.catalog.named_objects import ExtendedStatistics
from shardforge.sql.catalog.replication.descriptors import Publication
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.expressions import rewritten, stores_bindings
from shardforge.sql.ddl.routines.bodies import with_bindings
from shardforge.sql.ddl.views.query import converted_query
from shardforge.sql.ddl.views.rule_texts import converted_rule
from shardforge.sql.stored.former.conversion import converted
from shardforge.sql.stored.references import Kind, own_oids, references
from shardforge.sql.stored.routines import listed_names
from shardforge.versions import NEWEST, OLDEST, ClusterVersion

Holder = Table | View | Routine | Domain | ExtendedStatistics | Publication
_WHOLE_ROW: Final = re.compile(r'\b(?:old|new)\b(?!\.[\w"])')
"""Matches a whole-row reference. Release 0.5.0 stored a trigger's WHEN verbatim if it contained one."""


def _legacy_parts(holder: object) -> list[View | Rule | Routine]:
    """The definitions in a descriptor that have no bindings."""
    return [part for part in queries_in(holder) if part.bindings is None]


def _has_verbatim_condition(trigger: Trigger) -> bool:
    text = trigger.condition or ""
    return not has_bindings(text) and _WHOLE_ROW.search(text) is not None


def _required_versions(holder: object) -> list[ClusterVersion]:
    """The cluster versions required to convert the definitions in a descriptor."""
    triggers = holder.triggers if isinstance(holder, Table | View) else ()
    found = [OLDEST] if _legacy_parts(holder) or any(map(_has_verbatim_condition, triggers)) else []
    return found if all(map(has_bindings, all_expressions_of(holder))) else [*found, ClusterVersion.V0_7]


def may_need_conversion(holder: object) -> bool:
    """Whether a descriptor may contain a definition in the format of an earlier release."""
    return bool(_required_versions(holder))


def unconverted(catalog: CatalogSnapshot, version: ClusterVersion = NEWEST) -> list[Holder]:
    """The objects that may need conversion and that a cluster at `version` can convert."""
    keys = [one for one in ClusterVersion if one <= version]
    return [one for one in catalog.descriptors_referring(keys, _required_versions) if isinstance(one, Holder)]


async def convert(ddl: Ddl, holder: Holder) -> list[str]:
    """Add bindings to an object's definitions. Returns descriptions of those left unchanged as unbindable."""
    return await _Conversion(ddl, None).store(holder)


async def convert_affected_definitions(ddl: Ddl) -> None:
    """Convert the old definitions that this statement's renames affect, so that their meaning is preserved."""
    pairs = ((ddl.current(change, ddl.before), change.descriptor) for change in each(ddl.changes))
    changed = [(old, new) for old, new in pairs if old is not None and new is not None]
    renamed = [old for old, new in changed if _names(old) != _names(new) or _moved_operators(old, new)]
    legacy = unconverted(ddl.catalog, OLDEST) if renamed else []
    if not legacy:
        return
    oids = {oid for old in renamed for oid in own_oids(old)}
    schemas = (ddl.before.schema_by_id(old.schema_id) for old in renamed if isinstance(old, Extension))
    words = {old.name.split('"')[0] for old in (*renamed, *schemas) if old is not None}
    words.update(*starmap(_moved_operators, changed))

    def is_concerned(holder: Holder, part: View | Rule | Routine) -> bool:
        is_used = holder.id in oids or any(oid in oids for _, oid in references(part))
        return is_used or any(word in text for word in words for text in _texts(part))

    holders = [one for one in each(legacy) if any(is_concerned(one, part) for part in _legacy_parts(one))]
    conversion = _Conversion(ddl, ddl.before)
    for holder in holders:
        await conversion.store(holder)


def _names(found: Descriptor) -> object:
    """All the names by which a definition's text can refer to an object or its parts."""
    parts = found.labels if isinstance(found, Enum) else fields_of(found) if isinstance(found, RowType) else ()
    keys = [index.name for index in found.indexes if index.constraint] if isinstance(found, Table) else ()
    return found.name, getattr(found, "schema_id", 0), [(part.id, part.name) for part in parts], keys


def _moved_operators(old: Descriptor, new: Descriptor) -> set[str]:
    """The names of a function's operators that have moved to another schema."""
    if not isinstance(old, Routine) or not isinstance(new, Routine):
        return set()
    schemas = {one.oid: one.schema_id for one in old.operators}
    return {one.name for one in new.operators if schemas.get(one.oid, one.schema_id) != one.schema_id}


def _texts(part: View | Rule | Routine) -> tuple[str, ...]:
    if isinstance(part, View):
        return part.query, *part.search_path
    return (part.condition or "", *part.actions) if isinstance(part, Rule) else (part.source,)


class _Conversion:
    """Converts definitions, resolving names in the catalog `before`, or in the current one if it is None."""

    def __init__(self, ddl: Ddl, before: CatalogSnapshot | None) -> None:
        self._ddl = ddl
        self._before = before
        self._unbound: list[str] = []

    async def store(self, holder: Holder) -> list[str]:
        """Convert and store an object without blocking readers. Returns descriptions of unbindable definitions."""
        ddl, change = self._ddl, self._ddl.change(holder)
        new = self._converted(holder)
        if self._before is None and stores_bindings(ddl):
            new = with_expressions(new, ddl.catalog, partial(self._expression, holder))
        if new != holder:
            # If stored columns or indexes change, wait for writers, which would otherwise have to retry.
            waits = isinstance(new, Table) and isinstance(holder, Table) and new.stored() != holder.stored()
            mode = TableLockMode.SHARE_ROW_EXCLUSIVE if waits else TableLockMode.SHARE_UPDATE_EXCLUSIVE
            await ddl.acquire(change, mode, holder.name)
            now = ddl.current(change)
            if now is not holder:
                return await self.store(now) if isinstance(now, Holder) else []
            with ddl.permitted():  # another role may own it
                await ddl.revise(new)
        return self._unbound

    def _converted(self, holder: Holder) -> Holder:
        """Return the descriptor with its definitions converted."""
        ddl, self._unbound = self._ddl, []
        old = ddl.current(ddl.change(holder), self._before)
        known = _legacy_parts(old)

        def part[Part: (View, Rule, Routine)](
            found: Part, what: str, bound: Callable[[BindEnvironment, Part], Part]
        ) -> Part:
            is_due = found.bindings is None and _texts(found) in map(_texts, known)  # skip what this statement created
            return self._part(holder, found, what, bound) if is_due else found

        def query(found: View, what: str) -> View:
            return part(found, what, converted_query)

        if isinstance(holder, Routine) and isinstance(old, Routine):
            return part(holder, f'routine "{holder.name}"', partial(_converted_body, old.name))
        if not isinstance(holder, Table | View) or not isinstance(old, Table | View):
            return holder
        on, relation = f'on "{holder.name}"', old

        def bound_rule(environment: BindEnvironment, rule: Rule) -> Rule:
            return converted_rule(environment, relation, rule)

        rules = tuple(part(rule, f'rule "{rule.name}" {on}', bound_rule) for rule in holder.rules)
        triggers = tuple(self._trigger(holder, trigger) for trigger in holder.triggers)
        if isinstance(holder, View):
            return replace(query(holder, f'view "{holder.name}"'), rules=rules, triggers=triggers)
        policies = []
        for policy in holder.policies:
            using, check = (one and query(one, f'policy "{policy.name}" {on}') for one in (policy.using, policy.check))
            policies.append(replace(policy, using=using, check=check))
        view_query = holder.query and query(holder.query, f'materialized view "{holder.name}"')
        return replace(holder, query=view_query, rules=rules, triggers=triggers, policies=tuple(policies))

    def _part[Part: (View, Rule, Routine)](
        self, holder: Holder, found: Part, what: str, bound: Callable[[BindEnvironment, Part], Part]
    ) -> Part:
        ddl, catalog = self._ddl, self._before or self._ddl.catalog
        try:
            with ddl.ctx.labels_of(catalog):
                return bound(BindEnvironment(catalog, _path(ddl, catalog, holder, found), ddl.ctx.settings), found)
        except QueryError as error:
            if not is_unbound(error):
                raise
            self._unbound.append(f"{what} (SQLSTATE {error.sqlstate})")
            return found

    def _expression(self, holder: Holder, text: str, context: ExpressionContext) -> str:
        if has_bindings(text):
            return text
        ddl = self._ddl
        try:
            return converted(
                BindEnvironment(ddl.catalog, _path(ddl, ddl.catalog, holder), ddl.ctx.settings), context, text
            )
        except QueryError as error:
            if not is_unbound(error):
                raise
            self._unbound.append(f'an expression of "{holder.name}" (SQLSTATE {error.sqlstate})')
            return text

    def _trigger(self, holder: Table | View, trigger: Trigger) -> Trigger:
        """Convert a trigger's verbatim WHEN text to the 0.6.0 format, if the cluster cannot store bindings yet."""
        if (
            self._before is not None
            or stores_bindings(self._ddl)
            or trigger.condition is None
            or not _has_verbatim_condition(trigger)
        ):
            return trigger
        table = holder if isinstance(holder, Table) else holder.as_table()
        self._ddl.inside = _path(self._ddl, self._ddl.catalog, holder)
        try:
            text = rewritten(self._ddl, table, table, trigger.condition, of_trigger=True)
            return replace(trigger, condition=text)
        except QueryError as error:
            if not is_unbound(error):
                raise
            self._unbound.append(f'trigger "{trigger.name}" on "{holder.name}" (SQLSTATE {error.sqlstate})')
            return trigger


def _converted_body(former_name: str, environment: BindEnvironment, routine: Routine) -> Routine:
    """Bind a body under the routine's former name, which the body may use to qualify its parameters."""
    return replace(with_bindings(environment, replace(routine, name=former_name)), name=routine.name)


def _path(
    ddl: Ddl, catalog: CatalogSnapshot, holder: Holder, part: View | Rule | Routine | None = None
) -> tuple[str, ...]:
    """Choose a search path for an old definition that used to be resolved with each caller's path.

    The path lists, in order: a routine's own search_path setting; the schemas of the sequences, functions and
    extensions that the definition referenced when it was created; the object's own schema; the schemas of the tables
    that it referenced; and the database's default path.
    """
    routine_path = dict(holder.settings).get("search_path", "") if isinstance(holder, Routine) else ""
    default_path = catalog.database.settings.get(0, {}).get("search_path", "public")
    oids = [] if part is None else [oid for kind, oid in references(part) if kind is Kind.NAMED]
    used = [
        catalog.relation_by_id(oid) or catalog.routines.stored(oid) or catalog.extensions.owner_of(oid) for oid in oids
    ]

    def homes(*objects: object) -> list[str]:
        schemas = (catalog.schema_by_id(getattr(one, "schema_id", 0)) for one in objects)
        return [schema.name for schema in schemas if schema is not None]

    first = [one for one in used if not isinstance(one, Table | View)]
    path = [*listed_names(routine_path), *homes(*first, holder, *used), *listed_names(default_path)]
    return catalog.session_path(path, getattr(holder, "temporary_session", 0) or ddl.ctx.session_id)
