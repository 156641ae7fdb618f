"""Migrates database-level properties: the locale, the reported version, privileges and default settings."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from psycopg.conninfo import make_conninfo

from shardforge.errors import QueryError
from shardforge.migration.findings import Definition, Finding
from shardforge.migration.servers import Server
from shardforge.sql import pgdata
from shardforge.sql.catalog.collations import libc_order
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal
from shardforge.sql.types.collation.orders import FOR_LIBC

OLDEST_REPORTED: Final = 15
"""The oldest PostgreSQL version that a database on the cluster can report."""
_VERSION: Final = "shardforge.postgresql_version"
_OWN: Final = "FROM pg_database d WHERE datname = current_database()"
_SETTINGS: Final = f"""SELECT setdatabase <> 0, rolname, rolsuper, unnest(setconfig)
    FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole
    WHERE setdatabase IN (0, (SELECT d.oid {_OWN})) ORDER BY setdatabase"""
_HAS_CITEXT: Final = "SELECT EXISTS (SELECT FROM pg_extension WHERE extname = 'citext')"
_LIBC_LOCALES: Final = f"""SELECT datcollate::text {_OWN} AND coalesce(to_jsonb(d) ->> 'datlocprovider', 'c') = 'c'
    UNION SELECT collcollate::text FROM pg_collation
    WHERE collprovider = 'c' AND oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass)"""
"""The libc locales that the database or any of its objects uses for collation."""
_UNMARKED_EXTENSIONS: Final = "SELECT extname, extversion FROM pg_extension WHERE coalesce(extconfig, '{}') = '{}'"
_SERVER_SETTINGS: Final = """
    timezone timezone_abbreviations datestyle intervalstyle extra_float_digits bytea_output
    lc_monetary lc_numeric lc_time
    default_text_search_config search_path standard_conforming_strings backslash_quote array_nulls transform_null_equals
    xmlbinary xmloption default_transaction_isolation default_transaction_deferrable statement_timeout lock_timeout
    idle_in_transaction_session_timeout idle_session_timeout transaction_timeout createrole_self_grant""".split()
"""The server settings that affect an application."""
_UNLISTED: Final = {"transaction_timeout": "0", "createrole_self_grant": ""}
"""Defaults for the settings that pg_settings omits while a database reports version 15."""
_OVERRIDING_SOURCES: Final = ("user", "database user", "client")
"""The values of pg_settings.source that override the server's value, so that the session cannot see it."""


def exists(cluster: Server, name: str) -> bool:
    """Whether the cluster has this database."""
    return bool(cluster.rows("SELECT FROM pg_database WHERE datname = %s", [name]))


def connect(cluster: Server, name: str) -> Server:
    """Connect to another database on the same server."""
    return Server(cluster.side, make_conninfo(cluster.dsn, dbname=name))


def create(source: Server, cluster: Server, name: str, *, anyhow: bool) -> list[Finding]:
    """Create a database with the source's locale, and return a finding if the cluster rejects that locale.

    In that case, the database is created with the default locale if `anyhow` is set.
    """
    statement, locale = f"CREATE DATABASE {quote_identifier(name)}", _locale(source)
    if source.value(_HAS_CITEXT):
        # A database with ASCII-only character classification rejects citext. `notes` reports the changed locale.
        locale = re.sub(r"(LC_CTYPE|BUILTIN_LOCALE) '(C|POSIX)'", r"\1 'C.UTF-8'", locale)
    try:
        cluster.rows(f"{statement} TEMPLATE template0 {locale}")
    except QueryError as error:
        if not error.sqlstate.startswith(("0A", "22", "42809", "42601", "55000")):
            raise
        if anyhow:
            cluster.rows(statement)
        return [Finding(locale, error.message)]
    return []


def _locale(server: Server) -> str:
    """Return the locale options for CREATE DATABASE. The columns of pg_database vary by PostgreSQL version."""
    row = server.value(f"SELECT to_json(d) {_OWN}")
    provider = {"i": "icu", "b": "builtin"}.get(row.get("datlocprovider"))
    options = {f"LC_{name}".upper(): row[f"dat{name}"] for name in ("collate", "ctype")}
    if server.value("SHOW server_encoding") != "UTF8":
        options = {name: re.sub(r"^([a-z]+_[A-Z]+).*", r"\1.UTF-8", value) for name, value in options.items()}
    if provider:
        locale = row.get("datlocale") or row.get("daticulocale")
        options |= {
            "LOCALE_PROVIDER": provider,
            f"{provider}_LOCALE".upper(): locale,
            "ICU_RULES": row.get("daticurules"),
        }
    return " ".join(f"{name} {quote_literal(value)}" for name, value in options.items() if value)


def _in_byte_order(locale: str) -> bool:
    return "'icu'" not in locale and bool(re.match(r"LC_COLLATE '(C|POSIX|C\.[\w-]+)'", locale))


def _has_ascii_letters(locale: str) -> bool:
    return bool(re.search(rf"{'BUILTIN_LOCALE' if 'BUILTIN_LOCALE' in locale else 'LC_CTYPE'} '(C|POSIX)'", locale))


def changes_comparisons(there: str, here: str, *, has_citext: bool) -> bool:
    """Whether stored strings can compare differently under two different locales."""
    has_other_letters = _has_ascii_letters(there) != _has_ascii_letters(here)
    return not (_in_byte_order(there) and _in_byte_order(here)) or (has_citext and has_other_letters)


def notes(source: Server, target: Server) -> Iterator[Finding]:
    """Report how the database on the cluster will differ from the source."""
    if (there := _locale(source)) != (here := _locale(target)):
        loss = "locale" if changes_comparisons(there, here, has_citext=source.value(_HAS_CITEXT)) else ""
        yield Finding("the target database", f"it has {here}, but the source has {there}", blocks=False, loss=loss)
    for (name,) in sorted(source.rows(_LIBC_LOCALES)):
        if (libc_order(name) or "").startswith(FOR_LIBC):
            why = "the cluster uses ICU's sort order, so some strings compare differently than with libc"
            yield Finding(f"locale {name}", why, blocks=False, loss="locale")
    if _VERSION in _database_defaults(target) and target.version != max(source.version, OLDEST_REPORTED):
        why = f"it is set to report version {target.version}, so CREATEROLE and GRANT ALL behave as in that version"
        yield Finding("the target database", why, blocks=False)
    if _database_defaults(source).get("default_transaction_read_only", "off") != "off":
        remedy = f"ALTER DATABASE {_name(target)} RESET default_transaction_read_only"
        yield Finding(
            "default_transaction_read_only", "it is migrated too", remedy, blocks=False, where="On the cluster"
        )
    for name, value in _server_values(source).items():
        if value is None:
            why = "the source user's own value hides the server's value. Set it on the cluster with ALTER DATABASE"
            yield Finding(f"setting {name}", why, blocks=False, loss="settings")
    yield from _other_extension_versions(source, target)


def _other_extension_versions(source: Server, target: Server) -> Iterator[Finding]:
    """Report extensions from script files that the cluster will install at another version than the source has.

    Extensions with tables marked for dumping are not included, because they cannot be migrated to another version.
    """
    available = target.rows("SELECT name, version FROM pg_available_extension_versions")
    defaults = dict(target.rows("SELECT name, default_version FROM pg_available_extensions"))
    for name, version in source.rows(_UNMARKED_EXTENSIONS):
        if name in defaults and name not in pgdata.extensions() and (name, version) not in available:
            why = f"version {defaults[name]} is used, because the cluster lacks the files for version {version}"
            yield Finding(f"extension {name}", why, blocks=False, loss="extension-versions")


def server_settings(source: Server, target: Server) -> list[Definition]:
    """Return the ALTER DATABASE statements that give the cluster's database the source's version and server settings.

    A setting is omitted if the database already sets it, or already has the same value.
    """
    wanted = {_VERSION: str(max(source.version, OLDEST_REPORTED)), **_server_values(source)}
    present, chosen = {_VERSION: str(target.version), **_UNLISTED, **_server_values(target)}, _database_defaults(target)
    return [
        Definition(f"setting {name} = {value}", _setting(f"DATABASE {_name(target)}", name, value), needed=False)
        for name, value in wanted.items()
        if value is not None and name not in chosen and value != present.get(name)
    ]


def _server_values(server: Server) -> dict[str, str | None]:
    """Return the initial settings of a session, ignoring role defaults.

    A value is None if the user's own setting hides it and it cannot be found elsewhere.
    """
    query = "SELECT lower(name), current_setting(name), source FROM pg_settings WHERE lower(name) = ANY (%s)"
    with server.connect_with_defaults() as plain:
        rows = plain.execute(query, [_SERVER_SETTINGS]).fetchall()
    found = {name: None if origin in _OVERRIDING_SOURCES else value for name, value, origin in rows}
    file_query = """SELECT lower(s.name), coalesce(f.setting, boot_val)
        FROM pg_settings s LEFT JOIN pg_file_settings f ON lower(f.name) = lower(s.name) AND applied"""
    if None in found.values():
        fallbacks = ({} if server.refusal(file_query) else dict(server.rows(file_query))) | _database_defaults(server)
        return {name: fallbacks.get(name) if value is None else value for name, value in found.items()}
    return found


def _database_defaults(server: Server) -> dict[str, str]:
    query = (
        f"SELECT unnest(setconfig) FROM pg_db_role_setting WHERE setrole = 0 AND setdatabase = (SELECT d.oid {_OWN})"
    )
    return {name.lower(): value for name, _, value in (text.partition("=") for (text,) in server.rows(query))}


def described_settings(server: Server) -> Iterator[tuple[str, str, str]]:
    """Yield (role or database, description, value) for each setting. If a role has two values, the later wins."""
    for _, role, _, setting in server.rows(_SETTINGS):
        name, _, value = setting.partition("=")
        if name != "default_transaction_read_only":  # users set this to stop writes to the source
            yield role or "the database", f"setting {name.lower()} of", value
    for name, effective in _server_values(server).items():  # the database also inherits the server's settings
        if effective is not None:
            yield "the database", f"setting {name} of", effective


def own_settings(source: Server, target: Server, known: set[str]) -> Iterator[Definition]:
    """Yield the settings of the database and its roles.

    A superuser's settings often belong to the hosting provider, so failing to apply them does not block the migration.
    """
    for in_database, role, superuser, setting in source.rows(_SETTINGS):
        name, _, value = setting.partition("=")
        whose = f"DATABASE {_name(target)}"
        if role is not None:
            whose = f"ROLE {quote_identifier(role)}" + f" IN {whose}" * (in_database or role in known)
        yield Definition(f"setting {name} of {role or 'the database'}", _setting(whose, name, value), not superuser)


def _setting(alter_target: str, name: str, value: str) -> str:
    values = [value]
    if name == "search_path":
        parts = re.findall(r'"((?:[^"]|"")*+)"|([^\s,]+)', value)
        values = [quoted.replace('""', '"') or plain.lower() for quoted, plain in parts] or [""]
    return f"ALTER {alter_target} SET {quote_identifier(name)} = {', '.join(map(quote_literal, values))}"


def rights(source: Server, target: Server) -> Iterator[Definition]:
    """Yield the database's owner, privileges and connection limit, which pg_dump omits."""
    [(owner, has_grants)] = source.rows(f"SELECT pg_get_userbyid(datdba), datacl IS NOT NULL {_OWN}")
    database = f"DATABASE {_name(target)}"
    statements = [f"ALTER {database} OWNER TO {quote_identifier(owner)}"]
    statements += [f"REVOKE ALL ON {database} FROM PUBLIC, {quote_identifier(owner)}"] * has_grants
    granted = "SELECT grantee = 0, pg_get_userbyid(grantee), privilege_type, is_grantable"
    grants = f"{granted} FROM aclexplode((SELECT datacl {_OWN} AND cardinality(datacl) > 0))"
    for public, grantee, privilege, is_grantable in source.rows(grants):
        to = "PUBLIC" if public else quote_identifier(grantee)
        statements.append(f"GRANT {privilege} ON {database} TO {to}{' WITH GRANT OPTION' * is_grantable}")
    yield Definition("the privileges on the database", "; ".join(statements))
    if (limit := source.value(f"SELECT datconnlimit {_OWN}")) >= 0:
        yield Definition("the database's CONNECTION LIMIT", f"ALTER {database} CONNECTION LIMIT {limit}", needed=False)
    # This grant is the default up to PostgreSQL 14, so pg_dump of those versions does not emit it.
    if source.value("SELECT has_schema_privilege('public', oid, 'CREATE') FROM pg_namespace WHERE nspname = 'public'"):
        yield Definition("the privileges on schema public", "GRANT CREATE ON SCHEMA public TO PUBLIC")


def _name(server: Server) -> str:
    return quote_identifier(server.connection.info.dbname)
