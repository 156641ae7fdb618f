"""Parses an address, a URL or a libpq connection string into a connection target.

Invariant: no error message includes the input, which may contain a password.
Source: PostgreSQL 15, section 34.1 (connection strings and their keywords).
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from shardforge.client.calls import Target
from shardforge.config import join_address, values
from shardforge.config.private_secrets import split_user
from shardforge.errors import QueryError, unsupported

DEFAULT_USER: Final = "shardforge"
TEST_CLUSTER_SECRETS: Final[dict[str, str]] = {}
"""The secrets of the test clusters that run in this process, keyed by node address."""
_URL: Final = re.compile(r"\s*postgres(?:ql)?(?:\+\w+)?://", re.IGNORECASE)
"""SQLAlchemy's URLs name a driver after the plus sign."""
_KEYWORD: Final = re.compile(r"\s*\w+\s*=")
_GRPC_NAME: Final = re.compile(r"dns://[0-9.:]*/[\w.-]+:[0-9]{1,5}")
"""gRPC's name syntax, which can specify a DNS server. libpq can use only the system resolver."""
_FORMAT_HINT: Final = 'Write "host:5432", "postgresql://user@host:5432/database" or "host=... port=... dbname=...".'
_APPLIED: Final = frozenset("host hostaddr port user password dbname sslmode sslrootcert sslcert sslkey".split())
_IGNORED: Final = frozenset(
    "application_name fallback_application_name client_encoding connect_timeout keepalives keepalives_count"
    " keepalives_idle keepalives_interval load_balance_hosts target_session_attrs tcp_user_timeout".split()
)
"""Options that affect neither which data a call reaches nor its security. Any node accepts reads and writes."""


def is_connection_string(text: str) -> bool:
    """Whether `text` looks like a PostgreSQL URL or a libpq keyword/value string."""
    return bool(_URL.match(text) or _KEYWORD.match(text))


def target_of(address: str, user: str, password: str | None, database: str, tls: bool | str | Path) -> Target:
    """Build the target for `connect`. The other arguments override a connection string. Raises 22023, 0A000."""
    if not is_connection_string(address):
        addresses = address if _GRPC_NAME.fullmatch(address) else _validated_addresses(address)
        return Target(addresses, *_login(user or DEFAULT_USER, password, addresses), database, tls)
    options = _options(address)
    tls, addresses = tls or _tls(options), _validated_addresses(_addresses(options))
    password = options.get("password") if password is None else password
    return Target(
        addresses,
        *_login(user or options.get("user", DEFAULT_USER), password, addresses),
        database or options.get("dbname", ""),
        tls,
        _certificate(options, tls),
    )


def _login(user: str, password: str | None, addresses: str) -> tuple[str, str | None]:
    """Return the role and its password.

    The password is the given one, or else the secret in the user name, or else the secret of the test cluster that all
    the addresses belong to.
    """
    role, embedded_secret = split_user(user)
    if password is not None:
        return role, password
    cluster_secrets = {TEST_CLUSTER_SECRETS.get(address) for address in addresses.split(",")}
    return role, embedded_secret or (cluster_secrets.pop() if len(cluster_secrets) == 1 else None)


def _invalid(message: str) -> QueryError:
    return QueryError(message, "22023", hint=_FORMAT_HINT)


def _validated_addresses(addresses: str) -> str:
    try:
        if found := values.addresses(addresses):
            return found
    except ValueError:
        pass
    raise _invalid("invalid server address")


def _options(text: str) -> dict[str, str]:
    from psycopg import ProgrammingError  # a plain address does not load the driver
    from psycopg.conninfo import conninfo_to_dict

    url = _URL.match(text)
    try:
        parsed = conninfo_to_dict(f"postgresql://{text[url.end() :].rstrip()}" if url else text)
    except ProgrammingError, UnicodeError:
        raise _invalid("invalid connection string") from None
    options = {name: str(value) for name, value in parsed.items() if value}
    if others := sorted(options.keys() - _APPLIED - _IGNORED):
        raise unsupported(f'connection option "{others[0]}" over gRPC')
    return options


def _addresses(options: dict[str, str]) -> str:
    if "host" in options and "hostaddr" in options:
        raise unsupported('connection option "hostaddr" together with "host" over gRPC')
    hosts = options.get("host", options.get("hostaddr", "")).split(",")
    if not all(hosts) or any(host.startswith(("/", "@")) for host in hosts):
        raise _invalid("the connection string must name a host that is reached by TCP")
    ports = options.get("port", "").split(",")
    if len(ports) not in (1, len(hosts)) or not all(re.fullmatch(r"[0-9]{0,5}", port) for port in ports):
        raise _invalid("the connection string must have one port number, or one for each host")
    ports *= len(hosts) // len(ports)
    return ",".join(
        join_address(host, int(port or values.DEFAULT_PORT)) for host, port in zip(hosts, ports, strict=True)
    )


def _tls(options: dict[str, str]) -> bool | str:
    """Map sslmode to our `tls` argument. gRPC cannot negotiate TLS, and always verifies the certificate and name."""
    authorities = options.get("sslrootcert", "system")
    match options.get("sslmode", "prefer"):
        case "disable":
            return False
        case "allow" | "prefer" if not options.keys() & {"sslrootcert", "sslcert"}:
            return False
        case "allow" | "prefer" | "require" | "verify-ca" | "verify-full":
            return True if authorities == "system" else authorities
    raise _invalid("invalid sslmode value")


def _certificate(options: dict[str, str], tls: bool | str | Path) -> tuple[Path, Path] | None:
    if ("sslcert" in options) != ("sslkey" in options):
        raise _invalid("the connection string must have both sslcert and sslkey, or neither")
    return (Path(options["sslcert"]), Path(options["sslkey"])) if tls and "sslcert" in options else None
