"""Implements `shardforge cert`, which creates certificate authorities (CAs) and node and client certificates.

certs/ca.crt, ca.key                  signs node certificates; clients trust it
      client-ca.crt, client-ca.key    signs client certificates; separate, so that clients cannot act as nodes
      10.0.0.1/                       the files that one node needs
      app/                            the files that one client needs
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Annotated

import typer

from shardforge.cli.output import fail
from shardforge.cli.remote import local_path
from shardforge.errors import DatabaseError, QueryError
from shardforge.storage.files import OS_FILES, write_whole
from shardforge.storage.private_files import create_folder

app = typer.Typer(
    help="Create a certificate authority (CA) and TLS certificates for nodes and clients.", no_args_is_help=True
)

Folder = Annotated[Path, typer.Option("--dir", help="The directory of the certificate authority.", callback=local_path)]
Days = Annotated[int, typer.Option(min=1, max=36_500, help="How many days the certificate is valid.")]

DEFAULT_FOLDER = Path("certs")
NODE_AUTHORITY, CLIENT_AUTHORITY = "ca", "client-ca"
_LOCAL_NAMES = ("localhost", "127.0.0.1", "::1")
"""Included in every node certificate, so that commands on the node's own machine can connect."""


@app.command()
def ca(folder: Folder = DEFAULT_FOLDER, days: Days = 3650) -> None:
    """Create the certificate authority (CA).

    Its private keys stay in this directory. Nodes do not need them.
    """
    from shardforge.cli.signing import new_authority  # imported lazily to keep other commands fast

    names = (f"{name}.{kind}" for name in (NODE_AUTHORITY, CLIENT_AUTHORITY) for kind in ("key", "crt"))
    if any(os.path.lexists(folder / name) for name in names):
        hint = (
            "Replacing it would invalidate every certificate that it has signed. Choose another directory with --dir."
        )
        fail(QueryError(f'"{folder}" already contains a certificate authority', "58P02", hint=hint))
    for name, purpose in ((NODE_AUTHORITY, "nodes"), (CLIENT_AUTHORITY, "clients")):
        _write_pair(folder / name, *new_authority(f"ShardForge {purpose}", days))
    typer.echo(f"{folder}: created a certificate authority, valid for {days} days")


@app.command()
def node(
    hosts: Annotated[list[str], typer.Argument(help="The IP address or host name of each node.")],
    name: Annotated[
        list[str] | None, typer.Option(help="An additional name for these nodes, such as that of their load balancer.")
    ] = None,
    folder: Folder = DEFAULT_FOLDER,
    days: Days = 365,
) -> None:
    """Create or renew node certificates, in one directory per node.

    A running node reloads a renewed certificate automatically.
    """
    for host in hosts:
        own = folder / _checked(host)
        _check_unshared(own, "client.*.key", "a role")
        _sign(folder / NODE_AUTHORITY, own / "node", host, [host, *map(_checked, name or ()), *_LOCAL_NAMES], days)
        for authority in (NODE_AUTHORITY, CLIENT_AUTHORITY):
            _copy_certificate(folder / authority, own)
        typer.echo(f"{own}: pass this directory to --certs for node {host} (valid for {days} days)")


@app.command()
def client(
    role: Annotated[str, typer.Argument(help="The role that logs in with the certificate.")],
    folder: Folder = DEFAULT_FOLDER,
    days: Days = 365,
) -> None:
    """Create or renew the client certificate of a role, for login rules that use the cert method."""
    if "/" in role or role.startswith(".") or not 0 < len(role.encode()) < 64:
        raise typer.BadParameter(f'"{role}" is not valid as both a role name and a directory name')
    directory = folder / role
    _check_unshared(directory, "node.key", "a node")
    _sign(folder / CLIENT_AUTHORITY, directory / f"client.{role}", role, [], days)
    _copy_certificate(folder / NODE_AUTHORITY, directory)
    typer.echo(f"{directory}: pass this directory to --certs for role {role} (valid for {days} days)")


def _checked(host: str) -> str:
    if not re.fullmatch(r"(\*\.)?[A-Za-z0-9_][A-Za-z0-9._-]*|[0-9A-Fa-f]*:[0-9A-Fa-f]*:[0-9A-Fa-f:]*", host):
        raise typer.BadParameter("expected the name or address of a host, without a port")
    return host


def _check_unshared(own: Path, pattern: str, holder: str) -> None:
    """Fail if a role and a host of the same name would share a directory, which would leak each one's key."""
    if any(own.glob(pattern)):
        fail(
            QueryError(f'"{own}" is already the directory of {holder}', "58P02", hint="Move that directory away first.")
        )


def _sign(authority: Path, stem: Path, subject: str, hosts: list[str], days: int) -> None:
    from shardforge.cli.signing import signed  # imported lazily to keep other commands fast

    try:
        certificate, key = (Path(f"{authority}.{kind}").read_bytes() for kind in ("crt", "key"))
        _write_pair(stem, *signed(certificate, key, subject, hosts, days))
    except OSError as error:
        _fail_without_authority(error)
    except DatabaseError as error:
        fail(error)


def _write_pair(stem: Path, certificate: bytes, key: bytes) -> None:
    _write(Path(f"{stem}.key"), key)
    _write(Path(f"{stem}.crt"), certificate)


def _copy_certificate(authority: Path, directory: Path) -> None:
    try:
        _write(directory / f"{authority.name}.crt", Path(f"{authority}.crt").read_bytes())
    except OSError as error:
        _fail_without_authority(error)


def _fail_without_authority(error: OSError) -> None:
    fail(QueryError(f"{error.filename}: {error.strerror}", "58P01", hint="Create it with `shardforge cert ca`."))


def _write(file: Path, content: bytes) -> None:
    """Replace the file atomically, because a node may be reading it. A symlink is replaced, not followed."""
    try:
        create_folder(file.parent, exist_ok=True)
        write_whole(OS_FILES, file, content)
    except OSError as error:
        fail(QueryError(f"{error.filename} cannot be written: {error.strerror}", "58030"))
