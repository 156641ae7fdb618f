"""The source's definitions as statements: its roles, the objects that pg_dump describes, and default settings."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any, Final, NamedTuple

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from shardforge.errors import QueryError
from shardforge.migration.servers import Server
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal

_HEADING: Final = re.compile(r"^--\n-- Name: (.*); Type: ([A-Z ]+); Schema: (.*); Owner: .*\n--\n", re.MULTILINE)
_END: Final = "--\n-- PostgreSQL database dump complete"
_ATTRIBUTES: Final = {
    "rolsuper": "SUPERUSER",
    "rolinherit": "INHERIT",
    "rolcreaterole": "CREATEROLE",
    "rolcreatedb": "CREATEDB",
    "rolcanlogin": "LOGIN",
    "rolreplication": "REPLICATION",
    "rolbypassrls": "BYPASSRLS",
}
_INSTALLED: Final = ("/usr/lib/postgresql/*/bin/pg_dump", "/usr/pgsql-*/bin/pg_dump")


class Definition(NamedTuple):
    """One object, and the statements that make it."""

    what: str
    statements: str


class Finding(NamedTuple):
    """Something that would not work here. A move goes on in spite of it unless it `blocks`."""

    what: str
    why: str
    blocks: bool = True


def definitions(source: Server, target: Server, pg_dump: Path | None) -> list[Definition]:
    """All that the target lacks, in an order in which it can be made. Roles that it has stay as they are."""
    known = {name for (name,) in target.rows("SELECT rolname FROM pg_roles")}
    return [*_roles(source, known), *_objects(source, pg_dump), *_settings(source, target, known)]


def define(connection: psycopg.Connection[Any], wanted: list[Definition]) -> list[Finding]:
    """Make what can be made, in the connection's open transaction, and return why the rest cannot."""
    failures = []
    for what, statements in wanted:
        try:
            with connection.transaction():
                connection.execute(statements.encode())
        except psycopg.Error as error:
            if connection.closed:
                raise
            failures.append(Finding(what, error.diag.message_primary or str(error)))
    return failures


def sees_passwords(source: Server) -> bool:
    """Whether the user may read the verifiers of passwords."""
    return bool(source.value("SELECT has_table_privilege('pg_authid', 'SELECT')"))


def _roles(source: Server, known: set[str]) -> list[Definition]:
    table, password = ("pg_authid", "rolpassword") if sees_passwords(source) else ("pg_roles", "NULL")
    columns = f"rolname, {password}, rolconnlimit, rolvaliduntil::text, {', '.join(_ATTRIBUTES)}"
    found = []
    for name, verifier, limit, until, *flags in source.rows(f"SELECT {columns} FROM {table} ORDER BY oid"):
        if name not in known and not name.startswith("pg_"):
            words = [word if flag else f"NO{word}" for word, flag in zip(_ATTRIBUTES.values(), flags, strict=True)]
            words += [f"PASSWORD {quote_literal(verifier)}"] if (verifier or "").startswith("SCRAM") else []
            words += [f"VALID UNTIL {quote_literal(until)}"] if until else []
            statement = f"CREATE ROLE {quote_identifier(name)} {' '.join(words)} CONNECTION LIMIT {limit}"
            found.append(Definition(f"role {name}", statement))
    members = "SELECT pg_get_userbyid(roleid), pg_get_userbyid(member), admin_option FROM pg_auth_members"
    for role, member, admin in source.rows(members):
        if member not in known and not member.startswith("pg_"):
            statement = f"GRANT {quote_identifier(role)} TO {quote_identifier(member)}{' WITH ADMIN OPTION' * admin}"
            found.append(Definition(f"membership of {member} in {role}", statement))
    return found


def _settings(source: Server, target: Server, known: set[str]) -> list[Definition]:
    """The database's owner and rights, and the defaults of its sessions."""
    database = quote_identifier(target.connection.info.dbname)
    own = "FROM pg_database d WHERE datname = current_database()"
    owner = quote_identifier(source.value(f"SELECT pg_get_userbyid(datdba) {own}"))
    rights = [f"ALTER DATABASE {database} OWNER TO {owner}"]
    granted = "SELECT grantee = 0, pg_get_userbyid(grantee), privilege_type, is_grantable"
    for public, grantee, right, passes in source.rows(f"{granted} FROM aclexplode((SELECT datacl {own}))"):
        rights[1:2] = [f"REVOKE ALL ON DATABASE {database} FROM PUBLIC"]
        to = "PUBLIC" if public else quote_identifier(grantee)
        rights.append(f"GRANT {right} ON DATABASE {database} TO {to}{' WITH GRANT OPTION' * passes}")
    found = [Definition("the rights on the database", "; ".join(rights))]
    defaults = f"""SELECT setdatabase <> 0, CASE WHEN setrole <> 0 THEN pg_get_userbyid(setrole) END, unnest(setconfig)
        FROM pg_db_role_setting WHERE setdatabase IN (0, (SELECT d.oid {own}))"""
    for here, role, setting in source.rows(defaults):
        name, _, value = setting.partition("=")
        if here or (role is not None and role not in known):
            whose = f"DATABASE {database}" if role is None else f"ROLE {quote_identifier(role)}"
            whose += f" IN DATABASE {database}" if here and role is not None else ""
            # A path is stored as a list of quoted names already.
            written = value if name == "search_path" and value != '""' else quote_literal(value.strip('"'))
            found.append(Definition(f"setting {name}", f"ALTER {whose} SET {quote_identifier(name)} = {written}"))
    return found


def _objects(source: Server, pg_dump: Path | None) -> list[Definition]:
    parameters = conninfo_to_dict(source.dsn_with_password)
    secret = {"PGPASSWORD": str(parameters.pop("password"))} if "password" in parameters else {}  # `ps` shows arguments
    leave_out = ["--no-publications", "--no-subscriptions", "--no-tablespaces"]
    command = [
        _program(source, pg_dump),
        "--schema-only",
        *leave_out,
        "--encoding=UTF8",
        make_conninfo("", **parameters),
    ]
    done = subprocess.run(command, capture_output=True, env=os.environ | secret, check=False)
    if done.returncode:
        raise QueryError(done.stderr.decode(errors="replace").strip(), "58000")
    _, *parts = _HEADING.split(done.stdout.decode().rpartition(_END)[0])
    found = zip(parts[::4], parts[1::4], parts[2::4], parts[3::4], strict=True)
    return [
        Definition(f"{kind.lower()} {name if schema == '-' else f'{schema}.{name}'}", text)
        for name, kind, schema, text in found
    ]


def _program(source: Server, given: Path | None) -> str:
    """The oldest pg_dump that can read the source."""
    wanted = source.connection.info.server_version // 10000
    installed = [str(path) for pattern in _INSTALLED for path in sorted(Path("/").glob(pattern[1:]))]
    for program in [str(given)] if given else filter(None, [shutil.which("pg_dump"), *installed]):
        said = subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout
        if (version := re.search(r"\d+", said)) and int(version[0]) >= wanted:
            return program
    message = f"there is no pg_dump of PostgreSQL {wanted} or later on this machine"
    raise QueryError(message, "58P01", hint="Install PostgreSQL's client programs, or give --pg-dump.")
