"""Dispatches each DDL statement to its handler, and rejects unsupported statements by name.

A session calls `execute_ddl`, which runs the handler and then the steps that end every statement (see
`run_with_retries`). If a concurrent transaction changed an object that the handler had read, and the handler has
changed nothing yet, the statement is retried on the newer catalog.

To add a statement, write a function `(ddl, node) -> command tag` in this package and list it in `_STATEMENTS`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from shardforge.errors import unsupported
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.typenames import with_type_names
from shardforge.sql.ddl.backfill.verification import verify_changed
from shardforge.sql.ddl.command_names import command_name
from shardforge.sql.ddl.context import Ddl, Node, OutdatedError
from shardforge.sql.ddl.databases import alter_database, create_database, drop_database, refresh_collation_version
from shardforge.sql.ddl.definition_upgrade import convert_affected_definitions
from shardforge.sql.ddl.drop.statements import drop
from shardforge.sql.ddl.events.statements import alter_event_trigger, create_event_trigger
from shardforge.sql.ddl.extensions.altering import alter_members
from shardforge.sql.ddl.extensions.installing import create_extension, update_extension
from shardforge.sql.ddl.host import DdlContext
from shardforge.sql.ddl.indexes.changed_meanings import refresh_indexes
from shardforge.sql.ddl.indexes.create_index import create_index
from shardforge.sql.ddl.indexes.reindex import reindex
from shardforge.sql.ddl.indexes.statistics import create_statistics, set_target
from shardforge.sql.ddl.lock_table import lock_table
from shardforge.sql.ddl.maintenance import checkpoint, cluster, vacuum
from shardforge.sql.ddl.objects.commands import alter_owner, alter_schema, comment, rename
from shardforge.sql.ddl.operator_classes.statements import alter_family, create_class, create_family
from shardforge.sql.ddl.privileges import schema_rights, statement_rights
from shardforge.sql.ddl.privileges.grants import grant
from shardforge.sql.ddl.privileges.memberships import grant_role
from shardforge.sql.ddl.privileges.owned import alter_default_privileges, drop_owned, reassign_owned
from shardforge.sql.ddl.privileges.policies import alter_policy, create_policy
from shardforge.sql.ddl.privileges.roles import alter_role, create_role, drop_role
from shardforge.sql.ddl.replication.publications import alter_publication, create_publication
from shardforge.sql.ddl.replication.storages import note_storages
from shardforge.sql.ddl.routines.functions import alter_routine, create_routine
from shardforge.sql.ddl.routines.operators import alter_operator, define
from shardforge.sql.ddl.routines.triggers import create_trigger
from shardforge.sql.ddl.schema_ddl import create_schema
from shardforge.sql.ddl.security_labels import security_label
from shardforge.sql.ddl.sequence_ddl import alter_sequence, create_sequence
from shardforge.sql.ddl.session_defaults import alter_database_settings, alter_role_settings
from shardforge.sql.ddl.tables import create_table as create_table_module
from shardforge.sql.ddl.tables.alter_table import alter_table
from shardforge.sql.ddl.tables.create_table import create_table
from shardforge.sql.ddl.tables.truncate import truncate
from shardforge.sql.ddl.tablespaces import move_all
from shardforge.sql.ddl.usertypes.casts import create_cast
from shardforge.sql.ddl.usertypes.collations import refresh_version
from shardforge.sql.ddl.usertypes.composite_types import create_composite
from shardforge.sql.ddl.usertypes.domains import alter_domain, create_domain
from shardforge.sql.ddl.usertypes.enum_types import alter_enum, create_enum
from shardforge.sql.ddl.usertypes.range_types import create_range
from shardforge.sql.ddl.usertypes.text_search import alter_configuration, alter_dictionary
from shardforge.sql.ddl.views.rules import create_rule
from shardforge.sql.ddl.views.statements import create_view

Run = Callable[[Ddl, Node], Awaitable[str]]
ATTEMPTS_MAX: Final = 1000
"""Retry limit. Locks are retained across attempts, so each concurrently changed object costs at most one retry."""


async def _create_schema(ddl: Ddl, node: Node) -> str:
    return await create_schema(ddl, node, _run_element)


async def _run_element(ddl: Ddl, statement: Node) -> str:
    if ddl.ctx.record is not None:
        ddl.ctx.record.begin(statement)
    return await _run(ddl, statement)


_STATEMENTS: Final[dict[str, Run]] = {
    "CreateStmt": create_table,
    "AlterTableStmt": alter_table,
    "AlterTableMoveAllStmt": move_all,
    "IndexStmt": create_index,
    "ReindexStmt": reindex,
    "CreateEnumStmt": create_enum,
    "AlterEnumStmt": alter_enum,
    "CreateDomainStmt": create_domain,
    "AlterDomainStmt": alter_domain,
    "DropStmt": drop,
    "RenameStmt": rename,
    "AlterObjectSchemaStmt": alter_schema,
    "AlterOwnerStmt": alter_owner,
    "CreateRangeStmt": create_range,
    "CompositeTypeStmt": create_composite,
    "CreateSeqStmt": create_sequence,
    "AlterSeqStmt": alter_sequence,
    "CreateSchemaStmt": _create_schema,
    "ViewStmt": create_view,
    "CreateFunctionStmt": create_routine,
    "AlterFunctionStmt": alter_routine,
    "CreateTrigStmt": create_trigger,
    "CreateEventTrigStmt": create_event_trigger,
    "AlterEventTrigStmt": alter_event_trigger,
    "CreatePolicyStmt": create_policy,
    "AlterPolicyStmt": alter_policy,
    "DefineStmt": define,
    "AlterOperatorStmt": alter_operator,
    "CreateOpClassStmt": create_class,
    "CreateOpFamilyStmt": create_family,
    "AlterOpFamilyStmt": alter_family,
    "CreateCastStmt": create_cast,
    "CreateStatsStmt": create_statistics,
    "AlterStatsStmt": set_target,
    "AlterCollationStmt": refresh_version,
    "AlterTSConfigurationStmt": alter_configuration,
    "AlterTSDictionaryStmt": alter_dictionary,
    "TruncateStmt": truncate,
    "CommentStmt": comment,
    "SecLabelStmt": security_label,
    "CreateRoleStmt": create_role,
    "AlterRoleStmt": alter_role,
    "AlterRoleSetStmt": alter_role_settings,
    "DropRoleStmt": drop_role,
    "GrantStmt": grant,
    "GrantRoleStmt": grant_role,
    "AlterDefaultPrivilegesStmt": alter_default_privileges,
    "DropOwnedStmt": drop_owned,
    "ReassignOwnedStmt": reassign_owned,
    "CreatedbStmt": create_database,
    "AlterDatabaseStmt": alter_database,
    "AlterDatabaseRefreshCollStmt": refresh_collation_version,
    "AlterDatabaseSetStmt": alter_database_settings,
    "DropdbStmt": drop_database,
    "CreateExtensionStmt": create_extension,
    "AlterExtensionStmt": update_extension,
    "AlterExtensionContentsStmt": alter_members,
    "VacuumStmt": vacuum,
    "CheckPointStmt": checkpoint,
    "ClusterStmt": cluster,
    "LockStmt": lock_table,
    "RuleStmt": create_rule,
    "CreatePublicationStmt": create_publication,
    "AlterPublicationStmt": alter_publication,
}

_UNSUPPORTED_FORMS: Final = {
    "AlterObjectDependsStmt": "ALTER ... DEPENDS ON EXTENSION",
    "AlterTypeStmt": "ALTER TYPE ... SET",
}
"""The unsupported statements whose command has other forms that are supported."""


async def _run(ddl: Ddl, statement: Node) -> str:
    ((name, node),) = statement.items()
    if ddl.ctx.access is not None:
        statement_rights.check(ddl, ddl.ctx.access, name, node)
    function = _STATEMENTS.get(name)
    if function is None:
        raise unsupported(_UNSUPPORTED_FORMS.get(name) or command_name(statement))
    tag = await function(ddl, node)
    if ddl.ctx.access is not None:
        schema_rights.check_partitions(ddl, ddl.ctx.access, name, node)
    return tag


async def execute_ddl(node: Node, ctx: DdlContext, text: str = "") -> str:
    """Execute a DDL statement in the session's transaction and return its command tag.

    `text` is the statement's SQL text, used to compute error positions.
    """
    yield_point()  # a script may have many statements, and each copies the catalog's lookup tables
    if "LockStmt" not in node and "CheckPointStmt" not in node and ctx.store.peers.others:
        # Fetch catalog changes from other processes: DDL may depend on objects that it does not lock, such as other
        # sessions' temporary tables.
        await ctx.store.catch_up()
    return await run_with_retries(ctx, text, lambda ddl: _run(ddl, node))


async def run_with_retries[T](ctx: DdlContext, text: str, work: Callable[[Ddl], Awaitable[T]]) -> T:
    """Run `work` as a DDL statement, retrying if it raises OutdatedError before its first change."""
    attempts = 0
    while True:
        ddl, read = Ddl(ctx, text, repeated=True), ctx.catalog
        attempts += 1
        with with_type_names(ctx.catalog, ctx.search_path):
            try:
                result = await work(ddl)
                await convert_affected_definitions(ddl)
                await refresh_indexes(ddl)
                await verify_changed(ddl)
                note_storages(ddl, read)
                return result
            except OutdatedError:
                # If the catalog has not changed, a retry would fail in the same way.
                if not ddl.may_repeat or ctx.catalog is read or attempts == ATTEMPTS_MAX:
                    raise


async def create_table_for_query(
    into: Node, columns: Sequence[OutputColumn], ctx: DdlContext, if_not_exists: bool = False
) -> Table | None:
    """Create the table for CREATE TABLE AS or SELECT INTO. Returns None if IF NOT EXISTS skips it."""
    create = create_table_module.create_table_for_query
    return await run_with_retries(ctx, "", lambda ddl: create(ddl, into, columns, if_not_exists=if_not_exists))
