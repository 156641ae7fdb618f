"""Writes a tenant's rows as a script that psql loads into a database with the same tables."""

from __future__ import annotations

from typing import BinaryIO, Final

from shardforge.errors import QueryError
from shardforge.losses import Losses
from shardforge.migration.servers import TEXT_FORMS, Connection
from shardforge.tenant_data import survey
from shardforge.tenant_data.rows import TenantRows, advancing, listed
from shardforge.tenant_data.survey import Counts, Operand

# If psql continued after a failed COPY statement, it would run the rows that follow as commands.
_START: Final = f"""\\set ON_ERROR_STOP on
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
BEGIN;
{";\n".join(setting.replace("SET", "SET LOCAL") for setting in TEXT_FORMS if "search_path" not in setting)};
-- This disables triggers and foreign keys, and needs a superuser. Without it, the rows load unless they form a cycle.
SET LOCAL session_replication_role = replica;
"""
_NOT_WRITTEN: Final = "No file was written."


def export(connection: Connection, operand: Operand, out: BinaryIO, losses: Losses) -> tuple[TenantRows, Counts]:
    """Write the rows of one snapshot. Raises DatabaseError, after which the caller must discard the output."""
    tenant = survey.find(connection, operand)
    with connection.transaction():
        connection.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY")
        survey.lock_definitions(connection, operand, tenant, "ACCESS SHARE")
        counts = survey.count_all(connection, tenant)
        if not any(counts.values()):
            raise QueryError("the tenant has no rows", "P0002", hint=_NOT_WRITTEN)
        survey.add_guesses(tenant, counts, losses)
        survey.add_large_objects(connection, tenant, losses)
        survey.add_unowned_rows(connection, tenant, losses)
        survey.check(losses, _NOT_WRITTEN)
        members = [member for name, member in tenant.scope.members.items() if counts[name]]
        out.write(_START.encode())
        for member in members:
            table = member.table
            out.write(f"COPY {table.name} ({listed(table.written)}) FROM stdin;\n".encode())
            query = f"COPY (SELECT {listed(table.written, 't')} FROM {tenant.of(member)}) TO STDOUT"
            with connection.cursor().copy(query.encode()) as copy:
                out.writelines(copy)
            out.write(b"\\.\n")
    sequences = [advancing(one.table, column, tenant.of(one)) for one in members for column in one.table.numbered]
    out.writelines(f"{statement};\n".encode() for statement in (*sequences, "COMMIT"))
    return tenant, counts
