"""Builds plans after a plan cache miss, caches those that can be shared, and counts the reason for each miss.

If possible, the plan is built with the statement's literals as parameters (`parameterize`, `values_plans`). Otherwise
it is cached under the statement's exact text. A session waits for a plan that another session is already building. A
*part* is a statement nested in another one, such as the query of DECLARE.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from shardforge.errors import DatabaseError, QueryError
from shardforge.scheduler.waiting import Signal
from shardforge.scheduler.yielding import may_wait, takes_long, wait_here
from shardforge.sql.bind.environment import BindEnvironment, Variables
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse import Statement, checked
from shardforge.sql.session.info.catalog_functions import CatalogFunctions
from shardforge.sql.session.plan_cache.cache import COMMAND_TEXT_MAX, SHARED_TEXT_MAX
from shardforge.sql.session.plan_cache.dependencies import Dependencies
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.preparing import named_commands, parameterize, tenant_plans, values_plans
from shardforge.sql.session.preparing.lookup import Request, cache_command, find
from shardforge.sql.session.preparing.recording import RecordingCatalog
from shardforge.sql.session.preparing.statements import carried_query, is_planned, prepare_statement
from shardforge.sql.session.settings.names import NameScope
from shardforge.sql.session.state import SessionState

_UNDEFINED: Final = ("3F000", "42703", "42704", "42883", "42P01")
"""The SQLSTATEs for a schema, column, object, function or table that does not exist."""


def prepare_sent(session: SessionState, request: Request, statement: Statement) -> Prepared:
    """Prepare a client's statement after a plan cache miss. On failure, catch up with pending DDL and retry."""
    try:
        return _prepare_missing(session, request, checked(statement))
    except QueryError as error:
        if session.stale is not None and error.sqlstate in _UNDEFINED:
            session.stale.check_standby()
        if not _may_lack_definitions(session):
            raise
    takes_long()
    wait_here(session.instance.catalog.catch_up())  # the client may have seen the definition on another node
    return _prepare_missing(session, request, checked(statement))


def _may_lack_definitions(session: SessionState) -> bool:
    """Whether DDL is pending (rule R9), or may have committed without waiting for this process (rule R8)."""
    catalog = session.instance.catalog
    return not catalog.is_in_force() if session.stale is None else catalog.has_pending_ddl()  # needs no lease


def prepare_shared(session: SessionState, request: Request, parsed: Callable[[], Statement]) -> Prepared:
    """Prepare a nested statement, or one whose plan is stale, using the plan cache."""
    found = find(session, request) or _prepare_missing(session, request, parsed())
    # A nested statement carries the text of the whole statement, so reparsing could not recover its tree later.
    return found.for_statement(parsed(), found.constants) if found.part else found


def prepare_unshared(
    session: SessionState,
    statement: Statement,
    types: Sequence[int],
    catalog: CatalogSnapshot,
    columns: tuple[OutputColumn, ...] | None,
    variables: Variables | None,
) -> Prepared:
    """Prepare a statement without caching its plan."""

    def make(recording: RecordingCatalog, path: tuple[str, ...]) -> Prepared:
        recording.dependencies.complete = is_planned(statement.node)  # lookups for a command's columns went unrecorded
        return prepare_statement(statement, types, recording, session.settings, path, columns, variables)

    prepared = _plan_and_count(session, session.names(), catalog, "unshared" if variables is None else "routine", make)
    query = carried_query(statement.node)
    is_copy = prepared.kind == "copystmt"  # COPY has only the parameters that the client declared
    if query is not None and "$" in statement.text and "ExecuteStmt" not in query and (types or not is_copy):
        part = "query" if is_copy or prepared.kind == "declarecursorstmt" else None
        carried = session.runner.prepare_part(replace(statement, node=query), types, variables, part=part)
        if is_copy and len(carried.parameter_types) > len(types):
            raise QueryError(f"there is no parameter ${len(types) + 1}", "42P02")
        prepared.parameter_types, prepared.parameter_domains = carried.parameter_types, carried.parameter_domains
        prepared.take_miss(carried)
    return prepared


def record[T](session: SessionState, bind: Callable[[BindEnvironment], T]) -> tuple[T, Dependencies]:
    """Call `bind` against the session's catalog, and return its result and its catalog dependencies."""

    def make(catalog: RecordingCatalog, path: tuple[str, ...]) -> tuple[T, Dependencies]:
        return bind(BindEnvironment(catalog=catalog, search_path=path, settings=session.settings)), catalog.dependencies

    return _recorded(session, session.names(), session.catalog, make)


def _prepare_missing(session: SessionState, request: Request, statement: Statement) -> Prepared:
    cache, text = session.instance.plans, request.text
    if not cache.size_max or len(text) > SHARED_TEXT_MAX or not is_planned(statement.node):
        prepared = session.runner.prepare_parsed(statement, request.types)
        if len(text) <= COMMAND_TEXT_MAX:
            cache_command(session, request, prepared)
            if not request.types:
                named_commands.keep(session, text, prepared)
        return prepared
    names = session.names()
    if request.lifts and statement.marked:
        for seen in filter(None, (names.shared, names)):
            if known := values_plans.find(session, statement.text, statement.marked, seen.scope):
                session.instance.telemetry.plan_cache_hits_total += 1
                return known
    takes_long()  # a caller that cannot wait would discard the partial plan after one time slice
    if names.shared is not None:
        with suppress(DatabaseError):  # the statement may refer to a temporary table
            prepared = _plan_once(session, request, statement, shared=True)
            if session.is_fresh(prepared):
                return prepared
    return _plan_once(session, request, statement, shared=False)


def _plan_once(session: SessionState, request: Request, statement: Statement, *, shared: bool) -> Prepared:
    """Build the plan, or wait for another session that is already building it.

    With `shared`, names are resolved as if the session had no temporary schema.
    """

    def names() -> NameScope:
        session_names = session.names()
        return (session_names.shared or session_names) if shared else session_names

    cache = session.instance.plans
    key, reason = _miss(session, request, statement, names().scope)
    if key in cache.under_way and may_wait():
        wait_here(cache.under_way[key].wait())
        if known := find(session, request):
            return known
    done = cache.under_way[key] = Signal()
    try:
        return _plan_and_count(
            session, names(), session.catalog, reason, partial(_plan_and_store, session, request, statement)
        )
    finally:
        if cache.under_way.get(key) is done:
            del cache.under_way[key]
        done.send()


def _miss(session: SessionState, request: Request, statement: Statement, scope: object) -> tuple[object, str]:
    """Return the cache key for the statement's plan, and the reason for the miss."""
    cache = session.instance.plans
    key = (request.lifts and statement.marked and values_plans.key(statement.marked, scope)) or request.text_key(scope)
    former: Dependencies | None = None
    if known := cache.plans.get(key):
        former = known.dependencies
    elif not _has_long_values(statement) and (lifted := request.lifted(session, scope)):
        key = request.template_key(lifted, scope)
        if form := cache.forms.get(key):
            plan = form.plan_for(lifted)
            if plan is None:
                return key, "literals"
            former = plan.prepared.dependencies
    if former is not None:
        return key, former.broken_by(session.catalog) or "literals"
    return key, "evicted" if cache.plans.has_evicted(key) or cache.forms.has_evicted(key) else "first"


def _plan_and_store(
    session: SessionState, request: Request, statement: Statement, catalog: RecordingCatalog, path: tuple[str, ...]
) -> Prepared:
    prepared = None
    if not _has_long_values(statement):
        prepared = parameterize.prepare(session, request, statement, catalog, path)
    elif request.lifts and statement.marked:
        prepared = values_plans.prepare(session, statement, statement.marked, catalog, path)
    if prepared is None:
        prepared = prepare_statement(statement, request.types, catalog, session.settings, path)
        prepared.part = request.part
        key = request.text_key(catalog.dependencies.scope)
        session.instance.plans.plans.put(key, prepared)
        tenant_plans.offer(session, key, request.text, prepared)
    return prepared


def _has_long_values(statement: Statement) -> bool:
    return statement.marked is not None and statement.marked.has_values


def _plan_and_count(
    session: SessionState,
    names: NameScope,
    catalog: CatalogSnapshot,
    reason: str,
    make: Callable[[RecordingCatalog, tuple[str, ...]], Prepared],
) -> Prepared:
    """Call `make` with a recording of the catalog, and count the plan and its planning time under `reason`."""
    clock = session.instance.clock
    began_ns = clock.monotonic_ns()
    prepared = _recorded(session, names, catalog, make)
    if prepared.has_plan:
        (prepared.origin or prepared).miss = reason
        session.instance.telemetry.planned(reason, (clock.monotonic_ns() - began_ns) / 1e9)
    return prepared


def _recorded[T](
    session: SessionState,
    names: NameScope,
    catalog: CatalogSnapshot,
    make: Callable[[RecordingCatalog, tuple[str, ...]], T],
) -> T:
    """Call `make` with a recording of the catalog and with the search path."""
    settings = session.settings
    recording = RecordingCatalog(catalog, names.scope)
    # Some input functions reach the catalog through the settings, for example for an array of rows with a regclass.
    functions = CatalogFunctions(recording, names.path, settings)
    functions.access = names.access
    usual, settings.catalog_now = settings.catalog_now, lambda: functions
    try:
        return make(recording, names.path)
    finally:
        settings.catalog_now = usual
