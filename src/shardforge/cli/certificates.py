"""`shardforge cert`: an authority, and the certificates of nodes and clients.

certs/ca.crt, ca.key                  signs nodes; clients trust it
      client-ca.crt, client-ca.key    signs clients, who must not be able to speak as nodes
      10.0.0.1/                       all that one node needs
      app/                            all that one client needs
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

app = typer.Typer(help="Make an authority, and the certificates of nodes and clients.", no_args_is_help=True)

Folder = Annotated[Path, typer.Option("--dir", help="The folder of the authority.", callback=local_path)]
Days = Annotated[int, typer.Option(min=1, max=36_500, help="How long it is valid.")]

DEFAULT_FOLDER = Path("certs")
NODE_AUTHORITY, CLIENT_AUTHORITY = "ca", "client-ca"
_LOCAL_NAMES = ("localhost", "127.0.0.1", "::1")
"""Every node's certificate has them, for commands on its own machine."""


@app.command()
def ca(folder: Folder = DEFAULT_FOLDER, days: Days = 3650) -> None:
    """Make the authority. Its keys stay here: no node needs them."""
    from shardforge.cli.signing import new_authority  # other commands need none of it

    names = (f"{name}.{kind}" for name in (NODE_AUTHORITY, CLIENT_AUTHORITY) for kind in ("key", "crt"))
    if any(os.path.lexists(folder / name) for name in names):
        hint = "All that it has signed would be refused. Name another folder with --dir."
        fail(QueryError(f'"{folder}" has an authority already', "58P02", hint=hint))
    for name, whose in ((NODE_AUTHORITY, "nodes"), (CLIENT_AUTHORITY, "clients")):
        _write_pair(folder / name, *new_authority(f"ShardForge {whose}", days))
    typer.echo(f"{folder}: a new authority, for {days} days")


@app.command()
def node(
    hosts: Annotated[list[str], typer.Argument(help="The address or name of each node.")],
    name: Annotated[
        list[str] | None, typer.Option(help="A further name of these nodes, such as their load balancer's.")
    ] = None,
    folder: Folder = DEFAULT_FOLDER,
    days: Days = 365,
) -> None:
    """Make or renew the certificates of nodes, a folder for each. A node notices its new one by itself."""
    for host in hosts:
        own = folder / _checked(host)
        _check_unshared(own, "client.*.key", "a role")
        _sign(folder / NODE_AUTHORITY, own / "node", host, [host, *map(_checked, name or ()), *_LOCAL_NAMES], days)
        for authority in (NODE_AUTHORITY, CLIENT_AUTHORITY):
            _copy_certificate(folder / authority, own)
        typer.echo(f"{own}: the folder for --certs of node {host}, for {days} days")


@app.command()
def client(
    role: Annotated[str, typer.Argument(help="The role that logs in with it.")],
    folder: Folder = DEFAULT_FOLDER,
    days: Days = 365,
) -> None:
    """Make or renew the certificate with which a role logs in, where a rule has the method cert."""
    if "/" in role or role.startswith(".") or not 0 < len(role.encode()) < 64:
        raise typer.BadParameter(f'"{role}" cannot be the name of a folder and of a role')
    own = folder / role
    _check_unshared(own, "node.key", "a node")
    _sign(folder / CLIENT_AUTHORITY, own / f"client.{role}", role, [], days)
    _copy_certificate(folder / NODE_AUTHORITY, own)
    typer.echo(f"{own}: the folder for --certs of role {role}, for {days} days")


def _checked(host: str) -> str:
    if not re.fullmatch(r"(\*\.)?[A-Za-z0-9_][A-Za-z0-9._-]*|[0-9A-Fa-f]*:[0-9A-Fa-f]*:[0-9A-Fa-f:]*", host):
        raise typer.BadParameter("expected the name or address of a host, without a port")
    return host


def _check_unshared(own: Path, pattern: str, holder: str) -> None:
    """A role may be named like a host. Whoever was handed their common folder would get the other's key too."""
    if any(own.glob(pattern)):
        fail(QueryError(f'"{own}" is the folder of {holder}', "58P02", hint="Move that folder away first."))


def _sign(authority: Path, stem: Path, subject: str, hosts: list[str], days: int) -> None:
    from shardforge.cli.signing import signed  # other commands need none of it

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


def _copy_certificate(authority: Path, own: Path) -> None:
    try:
        _write(own / f"{authority.name}.crt", Path(f"{authority}.crt").read_bytes())
    except OSError as error:
        _fail_without_authority(error)


def _fail_without_authority(error: OSError) -> None:
    fail(QueryError(f"{error.filename}: {error.strerror}", "58P01", hint="`shardforge cert ca` makes it."))


def _write(file: Path, content: bytes) -> None:
    """A renewal replaces the file atomically, because a node may be reading it. A link is replaced, not followed."""
    try:
        create_folder(file.parent, exist_ok=True)
        write_whole(OS_FILES, file, content)
    except OSError as error:
        fail(QueryError(f"{error.filename} cannot be written: {error.strerror}", "58030"))
