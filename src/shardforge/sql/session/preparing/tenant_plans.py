"""Shares plans between *tenants*, which are roles or schemas whose tables have the same definitions.

`offer` publishes a newly built plan as a *model*. After a plan cache miss, `find_for_text` and `find_for_template` look
for a model of the same statement that matches the tenant's catalog. They copy it with the tenant's own tables and cache
the copy. See `plan_cache.tenants` for the matching rules.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from shardforge.sql.catalog.snapshot import TEMPORARY_PREFIX, CatalogSnapshot
from shardforge.sql.execute import Executable
from shardforge.sql.parse import Statement
from shardforge.sql.parse.list_lengths import Lifted
from shardforge.sql.parse.statements import LONG_TEXT
from shardforge.sql.plan.rebinding import Counterparts
from shardforge.sql.session.plan_cache.dependencies import Dependencies
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.tables_used import TableUse
from shardforge.sql.session.plan_cache.templates import TemplatePlan, TemplatePlans
from shardforge.sql.session.plan_cache.tenants.matching import Match, applying_policies
from shardforge.sql.session.plan_cache.tenants.mentions import is_tenant, without_qualifier
from shardforge.sql.session.plan_cache.tenants.models import Model
from shardforge.sql.session.preparing.recording import RecordingCatalog
from shardforge.sql.session.settings.names import NameScope
from shardforge.sql.session.settings.values import without_tenant
from shardforge.sql.session.state import SessionState

TEXT_MAX: Final = LONG_TEXT
"""Longer statements get no model, because a model's reference would keep their plan from being freed incrementally."""


class _Family(NamedTuple):
    """A statement's cache key with the tenant removed."""

    key: object
    qualifier: str
    pieces: tuple[str, ...]


class _Copy(NamedTuple):
    """A tenant's copy of a model, and the mapping from the model's oids to the tenant's."""

    model: Model
    prepared: Prepared
    oids: dict[int, int]


def _family(key: tuple[object, ...], names: NameScope, settings: tuple[str, ...]) -> _Family:
    """Remove the tenant from a plan cache key, which starts with a text and ends with a scope."""
    qualifier, pieces = without_qualifier(str(key[0]), names.catalog)
    path = tuple([None if is_tenant(name) else name for name in names.path])
    return _Family((pieces, *key[1:-1], names.catalog.database.id, path, without_tenant(settings)), qualifier, pieces)


def _shareable_scope(session: SessionState) -> NameScope | None:
    names = session.names()
    return names.shared or (None if any(name.startswith(TEMPORARY_PREFIX) for name in names.path) else names)


def offer(
    session: SessionState, key: tuple[object, ...], text: str, prepared: Prepared, form: TemplatePlans | None = None
) -> None:
    """Publish the plan just cached under `key` as a model. For a template's plan, `form` contains only that plan."""
    names, executable = _shareable_scope(session), prepared.executable
    if names is None or executable is None or executable.plan.failure is not None or len(text) > TEXT_MAX:
        return
    if prepared.outline is not None:
        return  # its plans are built from its bound tree, which a copy would not have
    if prepared.dependencies.scope != names.scope or not session.is_fresh(prepared):
        return  # the policies computed below must be those that it was bound with
    family, models = _family(key, names, session.settings.binding), session.instance.plans.models
    for known in models.of(family.key):
        if _is_same_tenant(known, family, names) and not session.is_fresh(known.prepared):
            models.drop(known)
    policies = _policies(session, names.catalog, prepared.dependencies)
    models.put(family.key, Model(prepared, form, text, names.path, family.qualifier, family.pieces, policies))


def find_for_text(session: SessionState, key_in: Callable[[object], tuple[object, ...]]) -> Prepared | None:
    """Return the tenant's copy of a plan that contains the statement's literals. The copy has no text or tree."""
    names, copies = _shareable_scope(session), session.instance.plans.copies
    if names is None:
        return None
    key = key_in(names.scope)
    known = copies.get(key)
    if isinstance(known, Prepared) and session.is_fresh(known):
        return known
    found = _copy_of_any(session, names, key, None)
    if found is None:
        return None
    copies.put(key, found.prepared)
    return found.prepared


def find_for_template(
    session: SessionState, key_in: Callable[[object], tuple[object, ...]], lifted: Lifted
) -> TemplatePlan | None:
    """Return the tenant's copy of a template's plan for these literals."""
    names, copies = _shareable_scope(session), session.instance.plans.copies
    if names is None:
        return None
    key = key_in(names.scope)
    known = copies.get(key)
    form = known if isinstance(known, TemplatePlans) else None
    plan = None if form is None else form.plan_for(lifted)
    if plan is not None and session.is_fresh(plan.prepared):
        return plan
    found = _copy_of_any(session, names, key, lifted)
    if found is None:
        return None
    model, copy = found.model.form, found.prepared
    assert model is not None, "it was found by its form"
    if form is None or (form.kept, form.limits) != (model.kept, model.limits):
        form = TemplatePlans(model.kept, copy.dependencies, model.limits)
        copies.put(key, form)
    return form.add_copy(model, copy, found.oids)


def _copy_of_any(
    session: SessionState, names: NameScope, key: tuple[object, ...], lifted: Lifted | None
) -> _Copy | None:
    family, models = _family(key, names, session.settings.binding), session.instance.plans.models
    for model in models.of(family.key):
        if _is_same_tenant(model, family, names):
            continue
        if lifted is not None and (model.form is None or model.form.plan_for(lifted) is None):
            continue
        schemas = _schema_substitution(model, family.qualifier, names.path)
        copy = None if schemas is None else _copy(session, names, model, *schemas)
        if copy is not None and session.is_fresh(copy.prepared):  # a temporary table may shadow one of its tables
            models.put(family.key, model)
            if model.qualifier == family.qualifier:
                # Share the model's metrics, because looking them up would require parsing the text. The statement log
                # checks that they belong to the right user.
                copy.prepared.tally = model.prepared.tally
            session.instance.telemetry.plan_cache_copies_total += 1
            return copy
    return None


def _is_same_tenant(model: Model, family: _Family, names: NameScope) -> bool:
    return model.qualifier == family.qualifier and model.prepared.dependencies.scope == names.scope


def _schema_substitution(model: Model, qualifier: str, path: tuple[str, ...]) -> tuple[str, str] | None:
    """Return the model's schema and the one that replaces it everywhere. Both are empty if only the roles differ."""
    pairs = {(model.qualifier, qualifier), *zip(model.path, path, strict=True)}
    changed = [pair for pair in pairs if pair[0] != pair[1]]
    if not changed:
        return "", ""
    old, new = changed[0]
    is_consistent = len(changed) == 1 and (old, old) not in pairs and (new, new) not in pairs
    return (old, new) if is_consistent else None


def _copy(session: SessionState, names: NameScope, model: Model, old: str, new: str) -> _Copy | None:
    catalog, pattern = names.catalog, model.pattern(old, names.catalog)
    match = None if pattern is None else pattern.match(catalog, names.scope, new, session.instance.plans.shape_of)
    if pattern is None or match is None:
        return None
    # Row security is part of a table's shape, so if the model has no policies, neither has the tenant.
    if model.policies:
        roles = RecordingCatalog(catalog, names.scope)
        if _policies(session, roles, match.dependencies) != model.policies:
            return None
        match.dependencies.entries |= roles.dependencies.entries
        match.dependencies.listed |= roles.dependencies.listed
    executable = model.prepared.executable
    assert executable is not None, "a model has a plan"
    if pattern.numbers:
        rebinder = model.rebinder(old, pattern)
        if rebinder is None:
            return None
        if rebinder.changes_anything:
            plan, compiled = rebinder.copy_for(Counterparts(match.tables, match.oids, new, catalog.statistics))
            executable = executable.for_tables(plan, compiled)
    return _Copy(model, _prepared(model.prepared, executable, match), match.oids)


def _prepared(model: Prepared, executable: Executable, match: Match) -> Prepared:
    """Build the copy, which locks the tenant's own tables and requires privileges on them."""
    own = match.oids.get
    return Prepared(
        Statement({next(iter(model.node)): {}}, ""),
        model.kind,
        tuple([own(oid, oid) for oid in model.parameter_types]),
        executable.plan.columns,
        executable,
        match.dependencies,
        model.declared_types,
        locks=tuple(sorted([TableUse(own(oid, oid), mode, name) for oid, mode, name in model.locks])),
        needs=tuple([need._replace(oid=own(need.oid, need.oid)) for need in model.needs]),
        parameter_domains=model.parameter_domains,
        cell_readers=model.cell_readers,
        reads=model.reads,
        part=model.part,
        calls_see_writes=model.calls_see_writes,
    )


def _policies(session: SessionState, catalog: CatalogSnapshot, read: Dependencies) -> list[object]:
    return applying_policies(catalog, read, partial(session.settings.acting_role, catalog))
