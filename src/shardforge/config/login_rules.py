"""Rules for logins, written as in pg_hba.conf. The first rule that fits a login decides. PURE.

    # type   database  role       address      method
    hostssl  shop      app,+staff 10.0.0.0/8   scram-sha-256

A semicolon ends a rule as a line's end does. Source: PostgreSQL 15, chapter 21.1.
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
"""As in PostgreSQL, md5 means SCRAM for a password that is stored for SCRAM, and all are."""
TRUST_LOOPBACK: Final = "trust-loopback"
AUTOMATIC: Final = "auto"
"""The default of security.authentication: `PASSWORD` for a role that a password protects, else `TRUST_LOOPBACK`."""
AUTHENTICATIONS: Final = {
    TRUST_LOOPBACK: "host all all 127.0.0.0/8 trust; host all all ::1/128 trust; host all all all scram-sha-256",
    PASSWORD: "host all all all scram-sha-256",
    TRUST: "host all all all trust",
}
"""The rules that each other value of security.authentication stands for."""
_TYPES: Final = ("host", "hostssl", "hostnossl")
_CLIENT_CERTIFICATES: Final = ("clientcert=verify-ca", "clientcert=verify-full")
_TOKEN: Final = re.compile(r'#.*|;|(?:"[^"]*"|,\s*|[^\s";#,])+|"')
_NAME: Final = re.compile(r'(?:"[^"]*"|[^\s",])+')


class RuleError(ValueError):
    """A rule cannot be read."""


class Rule(NamedTuple):
    """One rule. A name in `databases` or `roles` keeps its quotes, which tell it from a keyword."""

    line: int
    type: str
    databases: tuple[str, ...]
    roles: tuple[str, ...]
    network: IPv4Network | IPv6Network | None
    """None: all."""
    method: str
    options: tuple[str, ...]


class Login(NamedTuple):
    """What rules ask about a login."""

    host: str
    tls: bool
    user: str
    groups: Collection[str]
    """The role itself, and those that it is a member of."""
    database: str
    """Empty for a call that concerns all databases."""


def checked_rules(value: Any) -> str:
    """Rules as one text; also given as a list. Raises ValueError."""
    text = "\n".join(value) if isinstance(value, list) else value
    if not isinstance(text, str):
        raise ValueError
    if text.strip() and not rules_in(text):
        raise RuleError("there is no rule for connections over TCP, so nobody could log in")
    return text if text.strip() else ""


@lru_cache(maxsize=8)
def rules_in(text: str) -> tuple[Rule, ...]:
    """The rules of a text. Those for Unix sockets are left out, as a node has none. Raises RuleError."""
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
        raise ValueError(f'"{fields[0]}" is no type of connection; expected one of {", ".join(_TYPES)}')
    if len(fields) < 5 or '"' in fields:
        raise ValueError("expected a type, a database, a role, an address and a method")
    kind, databases, roles, address, *rest = fields
    if address != "all" and "/" not in address and rest[0][0].isdigit() and len(rest) > 1:
        address += f"/{rest.pop(0)}"
    try:
        network = None if address == "all" else ip_network(address, strict=False)
    except ValueError:
        raise ValueError(f'"{address}" is no address; expected all, or one like 10.0.0.0/8') from None
    method, *options = rest
    if method not in _METHODS:
        raise ValueError(f'"{method}" is no method here; expected one of {", ".join(_METHODS)}')
    if unknown := [option for option in options if option not in _CLIENT_CERTIFICATES]:
        raise ValueError(f'"{unknown[0]}" is no option here; expected one of {", ".join(_CLIENT_CERTIFICATES)}')
    if (options or method == CERTIFICATE) and kind != "hostssl":
        raise ValueError("only a hostssl rule can ask for a certificate")
    return Rule(line, kind, _names(databases), _names(roles), network, _METHODS[method], tuple(options))


def _names(field: str) -> tuple[str, ...]:
    names = tuple(_NAME.findall(field))
    if any(name.startswith(("@", "/")) for name in names):
        raise ValueError("names cannot come from a file or a regular expression")
    return names


def rule_for(rules: Sequence[Rule], login: Login) -> Rule | None:
    """The rule that decides about a login."""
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
            return False  # it means physical replication
    return login.database == name.replace('"', "")


def _is_role(name: str, login: Login) -> bool:
    if name.startswith("+"):
        return name[1:].replace('"', "") in login.groups
    return name == "all" or login.user == name.replace('"', "")
