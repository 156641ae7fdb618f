"""Defines the command line, and implements `start`, `sql`, `config` and `version`."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from shardforge import __version__
from shardforge.cli import backup, certificates, cluster, shard, standby, tenant, tenant_data
from shardforge.cli.advise import advise
from shardforge.cli.demo import demo
from shardforge.cli.exports import export
from shardforge.cli.imports import import_files
from shardforge.cli.migrate import migrate
from shardforge.cli.output import EXIT_SUPERSEDED, ConfigOption, fail
from shardforge.cli.recover import recover
from shardforge.cli.remote import Remote, with_remote
from shardforge.cli.salvage import salvage
from shardforge.cli.simulate import simulate
from shardforge.cli.stopping import prepare_stop
from shardforge.config import Config, ConfigError, entries, load, split_address
from shardforge.config.loading import first_password
from shardforge.config.values import with_port
from shardforge.errors import DatabaseError
from shardforge.ids import STAND_IN
from shardforge.storage.private_files import UMASK
from shardforge.telemetry.counters import COMPILED

app = typer.Typer(
    help="ShardForge: a distributed, PostgreSQL-compatible SQL database.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
)
config_app = typer.Typer(help="Check and show the configuration.", no_args_is_help=True)
app.add_typer(config_app, name="config")
cluster.app.command()(prepare_stop)
app.add_typer(cluster.app, name="cluster")
app.add_typer(shard.app, name="shard")
tenant.app.add_typer(tenant_data.app)
app.add_typer(tenant.app, name="tenant")
app.add_typer(certificates.app, name="cert")
app.add_typer(backup.app, name="backup")
app.add_typer(standby.app, name="standby")


@app.command()
def start(
    config: ConfigOption = None,
    data_dir: Annotated[Path | None, typer.Option(help="The directory in which this node stores its data.")] = None,
    bind: Annotated[str | None, typer.Option(help="HOST:PORT to listen on.")] = None,
    advertise: Annotated[str | None, typer.Option(help="HOST:PORT at which other nodes reach this one.")] = None,
    join: Annotated[
        list[str] | None,
        typer.Option(help="Nodes of the cluster to join, as HOST:PORT,HOST:PORT. Every node can use the same list."),
    ] = None,
    await_join: Annotated[
        bool, typer.Option("--await-join", help="Wait until a program admits this node with JoinCluster.")
    ] = False,
    certs: Annotated[
        Path | None, typer.Option(help="Require TLS, using a directory created by `shardforge cert node`.")
    ] = None,
    password_file: Annotated[
        Path | None, typer.Option(help="A file with the initial password of the role shardforge.")
    ] = None,
    cluster_key_file: Annotated[
        Path | None, typer.Option(help="A file with the secret needed to join. `shardforge cluster key` prints it.")
    ] = None,
    observer: Annotated[
        bool,
        typer.Option("--observer", help="Join as an observer, which replicates every shard but never votes."),
    ] = False,
    metrics_port: Annotated[
        str | None,
        typer.Option(help="The port for the web console, metrics and probes. 0 turns them off, and auto picks a port."),
    ] = None,
    processes: Annotated[
        str | None, typer.Option(help="The number of processes to run on this machine, or auto for one per two cores.")
    ] = None,
) -> None:
    """Start a node and serve until Ctrl-C or SIGTERM."""
    flags: dict[tuple[str, str], Any] = {
        ("cluster", "data_directory"): None if data_dir is None else str(data_dir),
        ("cluster", "bind_address"): bind,
        ("cluster", "advertise_address"): advertise and with_port(advertise),
        ("cluster", "join"): join or None,
        ("cluster", "await_join"): await_join or None,
        ("security", "certs"): None if certs is None else str(certs),
        ("security", "password_file"): None if password_file is None else str(password_file),
        ("security", "cluster_key_file"): None if cluster_key_file is None else str(cluster_key_file),
        ("cluster", "observer"): observer or None,
        ("monitoring", "metrics_port"): metrics_port,
        ("cluster", "processes"): processes,
    }
    source = partial(load, config, dict(os.environ), {name: flag for name, flag in flags.items() if flag is not None})
    # Imported lazily to keep other commands fast.
    from shardforge.adapters.standard_streams import queued_standard_streams

    with queued_standard_streams():
        try:
            settings = source()
            if _serve(settings, source) and settings.cluster.rejoin:
                _clear(Path(settings.cluster.data_directory))
        except DatabaseError as error:
            fail(error)


def _clear(path: Path) -> None:
    from shardforge.storage.process_folders import clear_after_leave  # imported lazily to keep other commands fast

    if saved_path := clear_after_leave(path):
        typer.echo(f"The node's old replicas and other files are kept in {saved_path}.")
    typer.echo("At its next start, this node will join as a new node.")


def _serve(settings: Config, source: Callable[[], Config]) -> bool:
    """Run the node. Returns True if it stopped because it has left the cluster."""
    from shardforge.adapters.clock import SystemClock  # imported lazily to keep other commands fast
    from shardforge.server.listener import listening_at

    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # until the node can reload its configuration
    # Listen before the slow imports, so that members looking for a node at this address can connect in the meantime
    # (see `membership.arrival`).
    sockets = listening_at(*split_address(settings.cluster.bind_address))
    since = None if settings.cluster.bind_address.endswith(":0") else SystemClock().monotonic_ns() / 1e9
    from shardforge.storage.process_folders import additional_folders

    folders = {} if settings.storage.engine == "memory" else additional_folders(Path(settings.cluster.data_directory))
    if settings.cluster.processes_used > 1 or folders.keys() - {STAND_IN}:
        from shardforge.cli.line import EXIT_LEFT
        from shardforge.cli.machine import supervise_processes

        code = supervise_processes(settings, source, sockets, since)
        if code not in (0, EXIT_LEFT):
            raise typer.Exit(code)
        return code == EXIT_LEFT
    from shardforge.cli.serve import Launch, serve_alone
    from shardforge.node.membership.record import SupersededError

    try:
        return serve_alone(settings, Launch(source, since), sockets)
    except SupersededError as error:
        fail(error, EXIT_SUPERSEDED)


app.command()(demo)
app.command()(backup.restore)
app.command()(salvage)
app.command()(migrate)
app.command()(advise)
app.command("import")(import_files)
app.command()(export)
app.command()(recover)
app.command("sim")(simulate)


@app.command()
@with_remote
def sql(
    remote: Remote,
    dsn: Annotated[str | None, typer.Argument(help="A PostgreSQL connection string.")] = None,
    command: Annotated[list[str] | None, typer.Option("--command", "-c", help="Run this SQL and exit.")] = None,
    file: Annotated[list[Path] | None, typer.Option("--file", "-f", help="Run this SQL script and exit.")] = None,
    single_transaction: Annotated[
        bool, typer.Option("--single-transaction", "-1", help="Run all statements in a single transaction.")
    ] = False,
) -> None:
    """Open a SQL shell, or run statements."""
    from shardforge.cli.shell import run_shell  # loads the driver

    if command and file:
        raise ConfigError("specify -c or -f, not both")
    raise typer.Exit(run_shell(remote.dsn(dsn), command or [], file or [], is_atomic=single_transaction))


@config_app.command("check")
def config_check(file: Annotated[Path, typer.Argument(help="The file to check.")]) -> None:
    """Validate a configuration file and the files that it refers to."""
    from shardforge.adapters.clock import SystemClock  # imported lazily to keep other commands fast
    from shardforge.node.keyring import configured_key
    from shardforge.server.tls import read_certificates

    try:
        settings = load(file, {}, {})
        first_password(settings.security)
        configured_key(settings.security)
        host = settings.cluster.advertise_address and split_address(settings.cluster.advertise_address)[0]
        if problem := read_certificates(settings.security).problem(SystemClock().wall_us(), host or None):
            raise ConfigError(problem)
    except DatabaseError as error:
        fail(error)
    typer.echo(f"{file}: OK")


@config_app.command("show")
def config_show(config: ConfigOption = None) -> None:
    """Print every configuration key with its effective value, as TOML."""
    try:
        settings = load(config, os.environ, {})
    except ConfigError as error:
        fail(error)
    typer.echo(_as_toml(settings), nl=False)


def _as_toml(settings: Config) -> str:
    """Format the configuration as a file that can be loaded again."""
    import tomlkit  # imported lazily to keep other commands fast

    document = tomlkit.document()
    for section, name, value, doc in entries(settings):
        table = document.setdefault(section, tomlkit.table())
        if name == "password" and value:
            table.add(tomlkit.comment(f"{name} is set, and not shown."))
        else:
            table.add(name, tomlkit.item(value).comment(doc))
    return document.as_string()


@app.command()
def version() -> None:
    """Print the version, and whether ShardForge is compiled or runs as plain Python."""
    form = ", compiled" if COMPILED else ""
    typer.echo(f"shardforge {__version__} (Python {sys.version.split()[0]}{form})")


def main() -> None:
    """The entry point of the `shardforge` command."""
    os.umask(UMASK)
    app()
