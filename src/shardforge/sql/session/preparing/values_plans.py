"""Builds one plan for all statements that differ only in the rows of their long VALUES lists.

The typical case is a multi-row INSERT. Its plan cache key is its text without those rows, plus the syntactic form of
each *cell*, which is one value of a row (`parse.long_values`). The plan takes all cells of a list as one parameter.
"""

from __future__ import annotations

from dataclasses import replace

from shardforge.sql.bind import BindEnvironment, bind_statement
from shardforge.sql.parse import Statement
from shardforge.sql.parse.literal_rows import Marked
from shardforge.sql.parse.long_values import LongValues
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.tenants.mentions import may_name_objects
from shardforge.sql.session.preparing import tenant_plans
from shardforge.sql.session.preparing.recording import RecordingCatalog
from shardforge.sql.session.preparing.rules import rules_for
from shardforge.sql.session.preparing.statements import planned
from shardforge.sql.session.state import SessionState


def key(marked: Marked, scope: object) -> tuple[object, ...] | None:
    """Return the key of the statement's plan, or None if it cannot share one."""
    template = marked.template()
    return None if template is None else (*template, scope)


def find(session: SessionState, text: str, marked: Marked, scope: object) -> Prepared | None:
    """Return the statement with an earlier statement's plan, if one is cached and can read these cells."""
    cache, plan_key = session.instance.plans, key(marked, scope)
    known = cache.plans.get(plan_key)
    if known is None or not session.is_fresh(known):
        if plan_key is None or not cache.models.has_other_tenants(scope):
            return None
        known = tenant_plans.find_for_text(session, lambda tenant_scope: (*plan_key[:-1], tenant_scope))
        if known is None:
            return None
    lists = [found for found in marked.lists.values() if isinstance(found, LongValues)]
    constants = tuple([reader.read(lists[position].cells, session.settings) for position, reader in known.cell_readers])
    if None in constants:
        return None
    return known.for_statement(Statement(known.node, text), constants)


def prepare(
    session: SessionState, statement: Statement, marked: Marked, catalog: RecordingCatalog, path: tuple[str, ...]
) -> Prepared | None:
    """Plan and cache the statement with its cells as parameters, or return None. Raises binding errors."""
    settings, shared = session.settings, key(marked, catalog.dependencies.scope)
    if shared is None or rules_for(catalog, statement.node, path, replica=settings.replica) is not None:
        return None
    environment = BindEnvironment(
        catalog=catalog, search_path=path, settings=settings, text=statement.text, cell_readers=[]
    )
    bound = bind_statement(statement.node, environment)
    noted = environment.cell_readers or []
    constants = tuple([None if found is None else found[1] for found in noted])
    if None in noted:  # some rows were bound individually, and are embedded in the plan
        return replace(planned(statement, bound, environment, settings), constants=constants)
    places = {found.location: place for place, found in enumerate(marked.lists.values())}
    made = planned(Statement({next(iter(statement.node)): {}}, ""), bound, environment, settings)
    made.cell_readers = tuple([(places[reader.location], reader) for reader, _ in filter(None, noted)])
    session.instance.plans.plans.put(shared, made)
    forms = [form for found in marked.lists.values() if isinstance(found, LongValues) for form in found.forms]
    # Before a plan is copied, its text is checked for schema names. That text lacks the cells, so check them here.
    if not any(may_name_objects(form.text) for form in forms):
        tenant_plans.offer(session, shared, marked.text, made)
    return made.for_statement(Statement(made.node, statement.text), constants)
