"""Extracts the source's definitions as SQL statements, and runs them on the cluster."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from shardforge.config import libpq
from shardforge.errors import QueryError
from shardforge.migration import database, roles
from shardforge.migration.findings import Definition, Finding
from shardforge.migration.selection import Selection
from shardforge.migration.servers import Connection, Server, reason_of
from shardforge.sql import pgdata
from shardforge.sql.catalog.quoting import quote_literal

_HEADING: Final = re.compile(r"^--\n-- Name: (.*); Type: ([A-Z ]+); Schema: (.*); Owner: .*\n--\n", re.MULTILINE)
_END: Final = "--\n-- PostgreSQL database dump complete"
_INSTALLED: Final = ("/usr/lib/postgresql/*/bin/pg_dump", "/usr/pgsql-*/bin/pg_dump")


def definitions(source: Server, target: Server, pg_dump: Path | None, selection: Selection) -> list[Definition]:
    """Return the definitions to create on the target, in dependency order. Existing roles are left unchanged."""
    known = {name for (name,) in target.rows("SELECT rolname FROM pg_roles")}
    return [
        *database.server_settings(source, target),  # the version determines what a GRANT means
        *roles.definitions(source, known),
        *_with_versions(source, target, _objects(source, pg_dump, selection)),
        *database.rights(source, target),
        *database.own_settings(source, target, known),
    ]


def define(connection: Connection, objects: list[Definition]) -> list[Finding]:
    """Create the objects, and return a finding for each one that fails. Outside a transaction, each one commits."""
    failures = []
    for what, statements, needed in objects:
        try:
            with connection.transaction():
                connection.execute(statements.encode())
        except psycopg.Error as error:
            if connection.closed:
                raise
            why = reason_of(error) if needed else f"it is skipped: {reason_of(error)}"
            if what.startswith("extension ") and why.endswith("is not available"):
                why += ". For a plain SQL extension, set sql.extension_directory and use --check --extension-directory"
            failures.append(Finding(what, why, blocks=needed, loss="" if needed else "settings"))
    return failures


def _with_versions(source: Server, target: Server, objects: list[Definition]) -> Iterator[Definition]:
    """Add the source's extension versions, which pg_dump omits.

    An extension whose rows are migrated must be installed at the source's version.
    """
    available = target.rows("SELECT name, version FROM pg_available_extension_versions")
    clauses = {
        f"extension {name}": f" WITH VERSION {quote_literal(version)} SCHEMA "
        for name, version, has_rows in source.rows("SELECT extname, extversion, extconfig <> '{}' FROM pg_extension")
        if has_rows or ((name, version) in available and name not in pgdata.extensions())
    }
    for one in objects:
        clause = clauses.get(one.what)
        yield one if clause is None else one._replace(statements=one.statements.replace(" WITH SCHEMA ", clause, 1))


def _objects(source: Server, pg_dump: Path | None, selection: Selection) -> list[Definition]:
    parameters = conninfo_to_dict(source.dsn_with_password)
    secret = {"PGPASSWORD": str(parameters.pop("password"))} if "password" in parameters else {}  # `ps` shows arguments
    environment = os.environ | secret
    if restriction := libpq.restriction(source.dsn_with_password, is_foreign=True):
        environment["PGREQUIREAUTH"] = restriction["require_auth"]  # pg_dump 15 rejects it as a connection parameter
    leave_out = ["--no-publications", "--no-subscriptions", "--no-tablespaces"]
    # Quoted names are not treated as patterns, and unquoted ones contain no pattern characters.
    leave_out += [f"--exclude-schema={name}" for name in sorted(selection.schemas)]
    leave_out += [f"--exclude-table={name}" for name in sorted(selection.relations)]
    command = [
        _find_pg_dump(source, pg_dump),
        "--schema-only",
        *leave_out,
        "--encoding=UTF8",
        make_conninfo("", **parameters),
    ]
    done = subprocess.run(command, capture_output=True, env=environment, check=False)
    if done.returncode:
        raise QueryError(done.stderr.decode(errors="replace").strip(), "58000")
    _, *parts = _HEADING.split(done.stdout.decode().rpartition(_END)[0])
    found = zip(parts[::4], parts[1::4], parts[2::4], parts[3::4], strict=True)
    return [
        Definition(f"{kind.lower()} {name if schema == '-' else f'{schema}.{name}'}", text)
        for name, kind, schema, text in found
    ]


def _find_pg_dump(source: Server, given: Path | None) -> str:
    """Find a pg_dump that is new enough to read the source: `given`, else the one on PATH, else an installed one."""
    min_version = source.version
    installed = [str(path) for pattern in _INSTALLED for path in sorted(Path("/").glob(pattern[1:]))]
    for program in [str(given)] if given else filter(None, [shutil.which("pg_dump"), *installed]):
        output = subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout
        if (version := re.search(r"\d+", output)) and int(version[0]) >= min_version:
            return program
    message = f"could not find pg_dump version {min_version} or later on this machine"
    raise QueryError(message, "58P01", hint="Install PostgreSQL's client programs, or use --pg-dump.")
