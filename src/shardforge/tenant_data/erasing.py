"""Deletes a tenant's rows, and has the cluster remove their values from its files."""

from __future__ import annotations

import psycopg

from shardforge.errors import QueryError
from shardforge.migration.servers import Connection, reason_of
from shardforge.tenant_data import survey
from shardforge.tenant_data.changing import Change
from shardforge.tenant_data.rows import TenantRows
from shardforge.tenant_data.survey import Counts


def erase(change: Change) -> Counts:
    """Delete the rows and refresh the materialized views, in one transaction. Raises DatabaseError."""

    def work() -> Counts:
        change.check_incoming()
        deleted = change.delete()
        for view in change.tenant.scope.views:
            change.execute(f"REFRESH MATERIALIZED VIEW {view.name}")
        return deleted

    return change.run(work)


def purge(connection: Connection, tenant: TenantRows) -> list[str]:
    """Start the removal of deleted values from all files, and return the cluster's notices about it.

    VACUUM FULL names no table, because only then does it cover dropped tables, such as those in which a restore has
    staged this tenant. Raises QueryError, also if the tenant has new rows.
    """
    notices: list[str] = []
    connection.add_notice_handler(
        lambda notice: notices.extend(
            filter(None, (notice.message_primary, notice.message_detail, notice.message_hint))
        )
    )
    try:
        connection.execute("VACUUM FULL")
    except psycopg.Error as error:
        message = f"the rows are deleted, but their values may remain in files: {reason_of(error)}"
        raise QueryError(message, error.sqlstate or "08006", hint="Run the command again.") from None
    if not any(notice.startswith("erasure ") for notice in notices):  # a cluster before 0.7 starts none
        message = "the rows are deleted, but their values remain in files, because the cluster started no erasure"
        hint = "Finish the cluster's upgrade, and run the command again."
        raise QueryError(message, "55000", detail="\n".join(notices), hint=hint)
    if written := [name for name, found in survey.count_all(connection, tenant).items() if found]:
        message = f"the tenant was erased, but already has new rows in {', '.join(written)}"
        raise QueryError(message, "55000", hint="Stop the tenant's writers, and run the command again.")
    return list(dict.fromkeys(notices))
