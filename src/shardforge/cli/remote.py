"""Defines the connection options that commands share (server, user and TLS), and sends their requests."""

from __future__ import annotations

import asyncio
import inspect
import logging
import os
import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial, wraps
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from shardforge.cli.output import fail
from shardforge.config import Config, ConfigError, SecurityConfig, join_address, load, split_address
from shardforge.config.values import addresses, is_address, is_wildcard
from shardforge.errors import DatabaseError, NetworkError
from shardforge.ids import NodeId

if TYPE_CHECKING:
    from shardforge.client.calls import Target


DEFAULT_HOST = "127.0.0.1:5432"
DEFAULT_USER = "shardforge"
ASK_SECONDS = 6.0
_PANEL = "Server"
_SECURITY = "SHARDFORGE_SECURITY_"

logging.getLogger("shardforge").addHandler(logging.NullHandler())  # the command's error message is enough


@dataclass(frozen=True, slots=True)
class Remote:
    """A server address and the credentials for it. A field is empty if its option was not given."""

    host: str = ""
    """One address, or several separated by commas."""
    user: str = ""
    tls: Path | bool = False
    """The CA file to trust, or True to trust the system's CAs."""
    certificate: tuple[Path, Path] | None = None
    """The user's certificate and its private key."""
    node: SecurityConfig = field(default_factory=SecurityConfig)
    """A node's TLS settings. A command that has a node's certificate needs no password."""
    key: Callable[[], str] = str
    """Returns the cluster key, which also makes a password unnecessary.

    It is a callable because the key may be rotated during a command.
    """

    def target(self) -> Target:
        """Return the target for a gRPC client."""
        from shardforge.client.calls import Target  # loads gRPC

        user, password = self.user or DEFAULT_USER, os.environ.get("PGPASSWORD")
        return Target(self.host or DEFAULT_HOST, user, password, "", self.tls, self.certificate)

    def dsn(self, given: str | None = None) -> str:
        """Return a PostgreSQL connection string. The options override those in `given`. Raises ConfigError."""
        from psycopg import ProgrammingError
        from psycopg.conninfo import make_conninfo

        options: dict[str, Any] = {} if given else {"user": DEFAULT_USER, "dbname": DEFAULT_USER}
        if self.host or not given:
            hosts, ports = zip(*map(split_address, (self.host or DEFAULT_HOST).split(",")), strict=True)
            options |= {"host": ",".join(hosts), "port": ",".join(map(str, ports))}
        if self.user:
            options["user"] = self.user
        if self.tls:
            options |= {"sslmode": "verify-full", "sslrootcert": "system" if self.tls is True else str(self.tls)}
        if self.certificate is not None:
            options |= {"sslcert": str(self.certificate[0]), "sslkey": str(self.certificate[1])}
        try:
            return make_conninfo(given or "", **options)
        except ProgrammingError:  # its message may contain a password
            hint = 'Write "postgresql://user@host:5432/database" or "host=... dbname=...", or use --host HOST:PORT.'
            raise ConfigError("invalid connection string", hint=hint) from None

    def ask(self, method: str, body: bytes = b"", seconds: float = ASK_SECONDS) -> bytes:
        """Send a request about the cluster, and return the response. Raises DatabaseError.

        The request is first sent over the peer protocol, which needs no login and therefore works without a quorum. If
        that is refused, it is sent as a superuser.
        """
        if self.node.tls_ca or not self.tls:
            try:
                return asyncio.run(self._request_as_node(method, body, seconds))
            except NetworkError as error:
                if error.sqlstate != "42501" or not (self.target().password or self.certificate):
                    raise
        return self._request_as_user(method, body, seconds)

    async def _request_as_node(self, method: str, body: bytes, seconds: float) -> bytes:
        from shardforge.cluster.key import ClusterKey  # imported lazily to keep other commands fast
        from shardforge.server.peer.network import PeerNetwork
        from shardforge.server.tls import peer_contexts

        network = PeerNetwork(NodeId(0), "", random.Random(), peer_contexts(self.node))
        network.use_key(ClusterKey(self.key()))
        try:
            *others, last = (self.host or DEFAULT_HOST).split(",")
            for host in others:
                if await _is_reachable(network.ask(host, "who", b"", seconds)):
                    return await network.ask(host, method, body, seconds)
            return await network.ask(last, method, body, seconds)
        except NetworkError as error:
            if "demands TLS" in error.message:
                error.hint = "Specify --certs or --tls-ca, or a node's --config."
            raise
        finally:
            await network.close()

    def _request_as_user(self, method: str, body: bytes, seconds: float) -> bytes:
        import json

        from shardforge.client import Client  # loads gRPC

        with Client(self.target()) as client:
            if method == "status":
                return json.dumps(client.status(timeout=seconds)).encode()
            return client.operate(method, body, timeout=seconds)


async def _is_reachable(call: Any) -> bool:
    try:
        await call
    except NetworkError as error:
        return error.sqlstate != "08006"
    return True


def remote_of(
    host: Annotated[
        str, typer.Option(help="HOST[:PORT] of any node. By default, 127.0.0.1:5432.", rich_help_panel=_PANEL)
    ] = "",
    user: Annotated[
        str, typer.Option(help="The role to log in as. The password is read from PGPASSWORD.", rich_help_panel=_PANEL)
    ] = "",
    tls_ca: Annotated[
        Path | None,
        typer.Option(help="Use TLS, and trust the certificate authority in this file.", rich_help_panel=_PANEL),
    ] = None,
    certs: Annotated[
        Path | None,
        typer.Option(help="Use TLS, with a directory created by `shardforge cert`.", rich_help_panel=_PANEL),
    ] = None,
    config: Annotated[
        Path | None,
        typer.Option(
            help="Read the address and TLS settings from a node's configuration file.", rich_help_panel=_PANEL
        ),
    ] = None,
) -> Remote:
    """Build a `Remote` from the connection options. Raises DatabaseError."""
    environment = {name: value for name, value in os.environ.items() if config or name.startswith(_SECURITY)}
    settings = load(config, environment, {})
    security = settings.security
    try:
        host = addresses(host) or (_address_in(settings) if config else "")
    except ValueError:  # the value may be a connection string with a password
        raise ConfigError('--host: expected an address like "10.0.0.1" or "10.0.0.1:5432"') from None
    certificate = None
    if certs is not None:
        tls_ca = tls_ca or certs / "ca.crt"
        own = certs / f"client.{user or DEFAULT_USER}.crt"
        certificate = (own, own.with_suffix(".key")) if own.exists() else None
        if (certs / "node.key").exists():
            security = load(None, {}, {("security", "certs"): str(certs)}).security
    if tls_ca is not None and not os.access(tls_ca, os.R_OK):
        raise ConfigError(f"{tls_ca}: cannot be read")
    tls = tls_ca or (Path(security.tls_ca) if security.tls_ca and (config or security.certs) else False)
    return Remote(host, user, tls, certificate, security, partial(_key_in, settings) if config else str)


def _address_in(settings: Config) -> str:
    cluster = settings.cluster
    host, port = split_address(cluster.bind_address)
    if cluster.advertise_address and settings.security.tls_ca:
        return cluster.advertise_address  # the certificate is certain to include this name
    return join_address(("::1" if ":" in host else "127.0.0.1") if is_wildcard(host) else host, port)


def _key_in(settings: Config) -> str:
    from shardforge.storage.layout import DataDirectory  # imported lazily to keep other commands fast

    try:
        return DataDirectory.key_in(Path(settings.cluster.data_directory))[0]
    except PermissionError, DatabaseError:  # a password may work instead
        return ""


def with_remote[T](command: Callable[..., T]) -> Callable[..., T]:
    """Decorate a command, replacing its `remote` parameter with the options of `remote_of`."""
    shared = inspect.signature(remote_of, eval_str=True).parameters
    own = [one for one in inspect.signature(command, eval_str=True).parameters.values() if one.name != "remote"]

    @wraps(command)
    def run(**given: Any) -> T:
        try:
            remote = remote_of(**{name: given.pop(name) for name in shared})
            return command(remote=remote, **given)
        except DatabaseError as error:
            fail(error)

    parameters = [one.replace(kind=inspect.Parameter.KEYWORD_ONLY) for one in (*own, *shared.values())]
    run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]  # typer reads it
    run.__annotations__ = {one.name: one.annotation for one in parameters}
    return run


def local_path(path: Path | None) -> Path | None:
    """Validate the path of a file or directory to create, rejecting a network address given by mistake."""
    if path is not None and is_address(str(path)):
        raise typer.BadParameter("expected a path on this machine, not an address")
    return path


def with_tls(remote: Remote, tls: bool) -> Remote:
    """Apply `--tls` of the backup and restore commands, the only option that trusts the system's CAs."""
    return replace(remote, tls=remote.tls or tls)
