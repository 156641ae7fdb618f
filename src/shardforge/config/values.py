"""Validators for individual settings. Each returns the value to store, or raises ValueError."""

from __future__ import annotations

import ipaddress
import re
from typing import Annotated, Any

from msgspec import Meta, convert

MIB = 1024 * 1024
DEFAULT_PORT = 5432
NODE_ID_MAX = 65535
LOCALITY_MAX = 256
"""Maximum length of a locality, in characters."""
_SIZE_UNITS = {"B": 1, "KB": 1024, "MB": MIB, "GB": 1024 * MIB, "TB": 1024 * 1024 * MIB}
_TIME_UNITS = {"s": 1, "m": 60, "min": 60, "h": 3600, "d": 86400, "w": 7 * 86400}
_OBJECT_STORE_URL = (
    r"(s3a?|gs|az|azure|abfss?)://[A-Za-z0-9._-]+"
    r"|(az|abfss?)://[a-z0-9-]+@[a-z0-9]+\.(dfs|blob)\.[a-z.]+"  # an Azure container in a storage account
)
_ADDRESS_LIKE = re.compile(
    r"[^/]+:/"  # a URL; Path collapses its two slashes into one
    r"|(s3a?|gs|az|file|postgres|postgresql):|:memory:$"
    r"|[^/]*:[0-9]{4,5}(/|$)|[^/]*@[^/]*:|[^/]*:[^/]*@"
    r"|\s*(host|hostaddr|port|dbname|user|password|service|sslmode)\s*="
)


def text(value: Any) -> str:
    """Any text."""
    return convert(value, str)


def _matching(value: Any, pattern: str) -> str:
    return str(convert(value, Annotated[str, Meta(pattern=rf"^(?:{pattern})\z")]))


def name(value: Any) -> str:
    """A name of letters, digits, `_` and `-`."""
    return _matching(value, r"[A-Za-z][A-Za-z0-9_-]{0,62}")


def node(value: Any) -> int | str:
    """A node's number or name. A name starts with a letter, so it cannot be mistaken for a number."""
    if isinstance(value, str) and re.fullmatch(r"[A-Za-z][A-Za-z0-9._-]{0,62}", value):
        return value
    return int(convert(int(value) if isinstance(value, str) else value, Annotated[int, Meta(ge=0, le=NODE_ID_MAX)]))


_TAG = r"[A-Za-z][A-Za-z0-9_-]*=[A-Za-z0-9_.:-]+"


def locality(value: Any) -> str:
    """Locality tags from the widest failure domain to the narrowest, with no key repeated."""
    tags = text(value).replace(" ", "")
    if tags and not re.fullmatch(f"{_TAG}(,{_TAG})*", tags):
        raise ValueError
    keys = [tag.partition("=")[0] for tag in tags.split(",")]
    if len(tags) > LOCALITY_MAX or len(set(keys)) < len(keys):
        raise ValueError
    return tags


def flag(value: Any) -> bool:
    """True or false."""
    if isinstance(value, str) and value.lower() in ("true", "false", "on", "off"):
        return value.lower() in ("true", "on")
    return convert(value, bool)


def size_in_bytes(value: Any) -> int:
    """Parse a size such as "256MB", "64 kB" or a plain number of bytes. Units are powers of 1024, as in PostgreSQL."""
    match = re.fullmatch(r"(\d+)\s*([kKMGT]?B)?", str(value).strip())
    if match is None:
        raise ValueError
    return int(match[1]) * _SIZE_UNITS[(match[2] or "B").upper()]


def seconds_in(value: Any) -> int:
    """Parse a duration such as 90s, 10m, 12h, 7d or 2w into seconds. Raises ValueError if it is invalid or zero."""
    match = re.fullmatch(r"([0-9]{1,9})\s*(min|[smhdw])", text(value).strip())
    if match is None or int(match[1]) == 0:
        raise ValueError
    return int(match[1]) * _TIME_UNITS[match[2]]


def is_address(value: str) -> bool:
    """Whether a supposed path is really a URL, a connection string, or a host with a port or a user."""
    return _ADDRESS_LIKE.match(value) is not None


def folder(value: Any) -> str:
    """The path of a directory, which need not exist yet."""
    if is_address(text(value)):
        raise ValueError
    return text(value)


def absolute_path(value: Any) -> str:
    """An absolute path, which means the same in every process, or ""."""
    return _matching(value, r"(/[^\x00-\x1f]*)?")


def destination(value: Any) -> str:
    """A backup destination, or "". A URL must have no user, password or query, since those could be credentials."""
    if re.fullmatch(rf"({_OBJECT_STORE_URL})(/[^?#@\x00-\x1f]*)?", text(value)):
        return text(value)
    if value == "file://" or "://" in absolute_path(value.removeprefix("file://")):
        raise ValueError
    return text(value)


def address(value: Any) -> str:
    """A "host:port"."""
    host, port = split_address(text(value))
    if not 0 <= port <= 65535:
        raise ValueError
    if re.fullmatch(r"[0-9.]+", host):
        ipaddress.ip_address(host)
    return value  # type: ignore[no-any-return]  # checked to be text above


def addresses(value: Any) -> str:
    """Comma-separated addresses, or a list of them. Duplicates are removed."""
    parts = ",".join(map(text, value)) if isinstance(value, list) else text(value)
    return ",".join(dict.fromkeys(address(with_port(part.strip())) for part in parts.split(",") if part.strip()))


def with_port(value: str) -> str:
    """Return the address, with PostgreSQL's default port added if it has no port."""
    if re.fullmatch(r"[0-9A-Fa-f]*:[0-9A-Fa-f]*:[0-9A-Fa-f:]*", value):
        return join_address(value, DEFAULT_PORT)
    return value if re.search(r":\d+$", value) else f"{value}:{DEFAULT_PORT}"


def is_wildcard(host: str) -> bool:
    """Whether `host` is the wildcard address, which listens on all interfaces."""
    return host in ("0.0.0.0", "::")


def is_loopback(host: str) -> bool:
    """Whether `host` can only refer to this machine."""
    try:
        return ipaddress.ip_address(host.split("%")[0]).is_loopback
    except ValueError:
        return host == "localhost"


def split_address(value: str) -> tuple[str, int]:
    """Split "host:port" or "[v6]:port" into host and port. Raises ValueError for anything else."""
    match = re.fullmatch(r"(?:\[([0-9A-Fa-f:]+)\]|([A-Za-z0-9._*-]+)):(\d{1,5})", value)
    if match is None:
        raise ValueError(value)
    return match[1] or match[2], int(match[3])


def join_address(host: str, port: int) -> str:
    """The inverse of `split_address`."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
