"""Migrates roles and memberships, and reports any role whose privileges would differ on the cluster."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.migration.findings import Definition, Finding
from shardforge.migration.servers import Server
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal
from shardforge.sql.catalog.roles import OPTIONS_SINCE

PASSWORD: Final = "password of role"
LOGIN: Final = "login of role"
_ATTRIBUTES: Final = {
    "rolsuper": "SUPERUSER",
    "rolinherit": "INHERIT",
    "rolcreaterole": "CREATEROLE",
    "rolcreatedb": "CREATEDB",
    "rolcanlogin": "LOGIN",
    "rolreplication": "REPLICATION",
    "rolbypassrls": "BYPASSRLS",
}
_PARAMETERS_SINCE: Final = 15
_PARAMETERS: Final = """
    SELECT DISTINCT parname, coalesce(rolname, 'PUBLIC') FROM pg_parameter_acl
    CROSS JOIN aclexplode(paracl) LEFT JOIN pg_roles r ON r.oid = grantee WHERE rolsuper IS NOT TRUE ORDER BY 1, 2"""


def definitions(source: Server, known: set[str]) -> Iterator[Definition]:
    """Yield the roles that are not already `known` on the cluster, and every membership that involves one of them."""
    new = {name: words for name, words in _attributes(source).items() if name not in known}
    verifiers = _verifiers(source) or {}
    for name, limit, until in source.rows(
        "SELECT rolname, rolconnlimit, rolvaliduntil::text FROM pg_roles ORDER BY oid"
    ):
        if name in new:
            words = [*new[name], f"CONNECTION LIMIT {limit}"]
            words += [f"PASSWORD {quote_literal(verifiers[name])}"] if verifiers.get(name, "")[:5] == "SCRAM" else []
            words += [f"VALID UNTIL {quote_literal(until)}"] if until else []
            yield Definition(f"role {name}", f"CREATE ROLE {quote_identifier(name)} {' '.join(words)}")
    for role, member, grantor, *options in source.rows(f"{_grants_query(source)} ORDER BY 1, 2, 3"):
        if role in new or member in new:
            grant = f"{_grant(source, role, member, options)} GRANTED BY {quote_identifier(grantor)}"
            yield Definition(f"membership of {member} in {role}", grant)


def notes(source: Server, target: Server) -> Iterator[Finding]:
    """Report what cannot be migrated, and differences between roles that exist on both sides."""
    there, here, verifiers = _attributes(source), _attributes(target), _verifiers(source)
    if verifiers is None:
        yield Finding(
            "passwords",
            "the source user cannot read them. Set them again on the cluster",
            blocks=False,
            loss="passwords",
        )
    for name in there:
        if name not in here and (verifiers or {}).get(name, "").startswith("md5"):
            yield Finding(
                f"role {name}",
                "its password is an MD5 hash. Set it again on the cluster",
                blocks=False,
                loss="passwords",
            )
    for setting, role in source.rows(_PARAMETERS) if source.version >= _PARAMETERS_SINCE else ():
        yield Finding(
            f"the privilege of {role} on {setting}",
            "privileges on settings are not migrated",
            blocks=False,
            loss="settings",
        )
    both = {name for name in there.keys() & here.keys() if "NOSUPERUSER" in there[name] + here[name]}
    why = "the role already exists on the cluster, with different privileges"
    for name in sorted(both):
        if other := [word for word in there[name] if word not in here[name]]:
            yield _cluster_finding(f"role {name}", why, f"ALTER ROLE {quote_identifier(name)} {' '.join(other)}")
    wanted, present = _memberships(source), _memberships(target)
    for role, member in sorted(wanted.keys() | present.keys()):
        options = wanted.get((role, member))
        if member in both and (role in here or role not in there) and options != present.get((role, member)):
            remedy = f"REVOKE {quote_identifier(role)} FROM {quote_identifier(member)}"
            remedy += f"; {_grant(source, role, member, options)}" if options else ""
            yield _cluster_finding(f"membership of {member} in {role}", why, remedy)


def described(server: Server) -> Iterator[tuple[str, str, str]]:
    """Yield (role name, description, value) for each property of each role."""
    valid_until = dict(server.rows("SELECT rolname, rolvaliduntil::text FROM pg_roles"))
    for name, words in _attributes(server).items():
        yield name, "role", f"{[word for word in words if not word.endswith('LOGIN')]} {valid_until.get(name)}"
        if "LOGIN" in words:
            yield name, LOGIN, ""
    for (role, member), options in _memberships(server).items():
        yield member, f"membership in {role} of role", str(options)
    for name, verifier in (_verifiers(server) or {}).items():
        # An MD5 hash has no random salt, so a stored digest of it would allow guessing the password.
        yield name, PASSWORD, verifier if verifier.startswith("SCRAM") else ""


def _cluster_finding(what: str, why: str, remedy: str) -> Finding:
    return Finding(what, why, remedy, blocks=False, where="On the cluster", loss="roles")


def _attributes(server: Server) -> dict[str, list[str]]:
    rows = server.rows(f"SELECT rolname, {', '.join(_ATTRIBUTES)} FROM pg_roles WHERE rolname !~ '^pg_' ORDER BY 1")
    return {
        name: [word if flag else f"NO{word}" for word, flag in zip(_ATTRIBUTES.values(), flags, strict=True)]
        for name, *flags in rows
    }


def _verifiers(source: Server) -> dict[str, str] | None:
    """Return the password verifiers by role, or None if the user cannot read them.

    A managed provider can deny access regardless of the privileges on pg_authid.
    """
    query = "SELECT rolname, rolpassword FROM pg_authid WHERE rolpassword IS NOT NULL"
    return None if source.refusal(query) else dict(source.rows(query))


def _grants_query(server: Server) -> str:
    """A query for each grant's role, member, grantor, ADMIN, INHERIT and SET."""
    options = "inherit_option, set_option" if server.version >= OPTIONS_SINCE else "rolinherit, true"
    return (
        f"SELECT pg_get_userbyid(roleid), rolname, pg_get_userbyid(grantor), admin_option, {options}"
        " FROM pg_auth_members JOIN pg_roles r ON r.oid = member"
    )


def _memberships(server: Server) -> dict[tuple[str, str], list[bool]]:
    """Return ADMIN, INHERIT and SET by (role, member), combining the grants of all grantors."""
    rows = server.rows(
        "SELECT role, member, bool_or(admin), bool_or(inherits), bool_or(sets)"
        f" FROM ({_grants_query(server)}) g (role, member, grantor, admin, inherits, sets) GROUP BY 1, 2"
    )
    return {(role, member): options for role, member, *options in rows}


def _grant(source: Server, role: str, member: str, options: list[bool]) -> str:
    admin, inherits, sets = options
    grant = f"GRANT {quote_identifier(role)} TO {quote_identifier(member)}"
    if source.version < OPTIONS_SINCE:
        return grant + " WITH ADMIN OPTION" * admin
    return grant + f" WITH ADMIN {admin}, INHERIT {inherits}, SET {sets}".upper()
