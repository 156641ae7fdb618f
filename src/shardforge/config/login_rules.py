"""Parses and matches login rules in pg_hba.conf format. The first matching rule applies. PURE.

    # type   database  role       address      method
    hostssl  shop      app,+staff 10.0.0.0/8   scram-sha-256

A semicolon ends a rule, like a newline. Source: PostgreSQL 15, chapter 21.1.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Any, Final, NamedTuple

TRUST: Final = "trust"
REJECT: Final = "reject"
PASSWORD: Final = "scram-sha-256"
CERTIFICATE: Final = "cert"
_METHODS: Final = {TRUST: TRUST, REJECT: REJECT, PASSWORD: PASSWORD, "md5": PASSWORD, CERTIFICATE: CERTIFICATE}
"""As in PostgreSQL, md5 means SCRAM if the password is stored as a SCRAM verifier, which all of ours are."""
TRUST_LOOPBACK: Final = "trust-loopback"
AUTOMATIC: Final = "auto"
"""The default of security.authentication: `PASSWORD` for a password-protected role, otherwise `TRUST_LOOPBACK`."""
AUTHENTICATIONS: Final = {
    TRUST_LOOPBACK: "host all all 127.0.0.0/8 trust; host all all ::1/128 trust; host all all all scram-sha-256",
    PASSWORD: "host all all all scram-sha-256",
    TRUST: "host all all all trust",
}
"""The equivalent rules for each of the other values of security.authentication."""
_TYPES: Final = ("host", "hostssl", "hostnossl")
_CLIENT_CERTIFICATES: Final = ("clientcert=verify-ca", "clientcert=verify-full")
_TOKEN: Final = re.compile(r'#.*|;|(?:"[^"]*"|,\s*|[^\s";#,])+|"')
_NAME: Final = re.compile(r'(?:"[^"]*"|[^\s",])+')


class RuleError(ValueError):
    """A rule cannot be parsed."""


class Rule(NamedTuple):
    """One login rule. Names in `databases` and `roles` keep their quotes, which distinguish them from keywords."""

    line: int
    type: str
    databases: tuple[str, ...]
    roles: tuple[str, ...]
    network: IPv4Network | IPv6Network | None
    """None matches every address."""
    method: str
    options: tuple[str, ...]


class Login(NamedTuple):
    """The attributes of a login that rules match on."""

    host: str
    tls: bool
    user: str
    groups: Collection[str]
    """The role itself and the roles that it is a member of."""
    database: str
    """Empty for a request that applies to all databases."""


def checked_rules(value: Any) -> str:
    """Validate rules given as a string or a list, and return them as one string. Raises ValueError."""
    text = "\n".join(value) if isinstance(value, list) else value
    if not isinstance(text, str):
        raise ValueError
    if text.strip() and not rules_in(text):
        raise RuleError("there is no rule for TCP connections, so every login would be refused")
    return text if text.strip() else ""


@lru_cache(maxsize=8)
def rules_in(text: str) -> tuple[Rule, ...]:
    """Parse the rules in `text`. Unix socket rules are skipped, since nodes use only TCP. Raises RuleError."""
    found = []
    for number, line in enumerate(text.splitlines(), 1):
        fields: list[str] = []
        for token in [*(token for token in _TOKEN.findall(line) if not token.startswith("#")), ";"]:
            if token != ";":
                fields.append(token)
                continue
            try:
                found += [_rule(number, fields)] if fields and fields[0] != "local" else []
            except ValueError as error:
                raise RuleError(f"line {number}: {error}") from None
            fields = []
    return tuple(found)


def _rule(line: int, fields: Sequence[str]) -> Rule:
    if fields[0] not in _TYPES:
        raise ValueError(f'"{fields[0]}" is not a connection type; expected one of {", ".join(_TYPES)}')
    if len(fields) < 5 or '"' in fields:
        raise ValueError("expected a type, a database, a role, an address and a method")
    kind, databases, roles, address, *rest = fields
    if address != "all" and "/" not in address and rest[0][0].isdigit() and len(rest) > 1:
        address += f"/{rest.pop(0)}"
    try:
        network = None if address == "all" else ip_network(address, strict=False)
    except ValueError:
        raise ValueError(f'"{address}" is not an address; expected all, or a network like 10.0.0.0/8') from None
    method, *options = rest
    if method not in _METHODS:
        raise ValueError(f'"{method}" is not a supported method; expected one of {", ".join(_METHODS)}')
    if unknown := [option for option in options if option not in _CLIENT_CERTIFICATES]:
        raise ValueError(f'"{unknown[0]}" is not a supported option; expected one of {", ".join(_CLIENT_CERTIFICATES)}')
    if (options or method == CERTIFICATE) and kind != "hostssl":
        raise ValueError("only a hostssl rule can require a certificate")
    return Rule(line, kind, _names(databases), _names(roles), network, _METHODS[method], tuple(options))


def _names(field: str) -> tuple[str, ...]:
    names = tuple(_NAME.findall(field))
    if any(name.startswith(("@", "/")) for name in names):
        raise ValueError("names cannot come from a file or a regular expression")
    return names


def rule_for(rules: Sequence[Rule], login: Login) -> Rule | None:
    """Return the first rule that matches a login, if any."""
    address = ip_address(login.host.split("%")[0] or "127.0.0.1")
    for rule in rules:
        if (
            rule.type in ("host", "hostssl" if login.tls else "hostnossl")
            and (rule.network is None or address in rule.network)
            and any(_is_database(name, login) for name in rule.databases)
            and any(_is_role(name, login) for name in rule.roles)
        ):
            return rule
    return None


def _is_database(name: str, login: Login) -> bool:
    match name:
        case "all":
            return True
        case "sameuser":
            return login.database == login.user
        case "samerole" | "samegroup":
            return login.database in login.groups
        case "replication":
            return False  # this keyword means physical replication
    return login.database == name.replace('"', "")


def _is_role(name: str, login: Login) -> bool:
    if name.startswith("+"):
        return name[1:].replace('"', "") in login.groups
    return name == "all" or login.user == name.replace('"', "")
