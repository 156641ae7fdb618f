"""Implements `shardforge demo`, which runs a local cluster of real processes with sample data."""

from __future__ import annotations

import signal
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from shardforge.cli.output import fail
from shardforge.cli.processes import NodeProcess, ProcessCluster
from shardforge.cli.remote import local_path
from shardforge.errors import DatabaseError, StorageError

SAMPLE = """
CREATE TABLE city (id int PRIMARY KEY, name text NOT NULL, country text NOT NULL);
CREATE TABLE visit (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, city_id int REFERENCES city,
                    visited_on date NOT NULL, cost numeric(8,2));
INSERT INTO city VALUES
    (1, 'Lisbon', 'Portugal'), (2, 'Oslo', 'Norway'), (3, 'Kyoto', 'Japan'), (4, 'Quito', 'Ecuador');
INSERT INTO visit (city_id, visited_on, cost)
    SELECT 1 + n % 4, date '2024-01-01' + n, 100 + n * 7 % 300 FROM generate_series(1, 200) n;
"""


def _node(folder: Path, number: int) -> NodeProcess:
    node = NodeProcess(folder / f"n{number}", folder / f"n{number}.log")
    node.arguments, node.is_detached = ("--metrics-port", "auto"), True
    return node


def demo(
    nodes: Annotated[int, typer.Option(min=1, max=9, help="The number of nodes.")] = 3,
    data_dir: Annotated[
        Path | None,
        typer.Option(help="An empty directory for the nodes' data. By default, a temporary one.", callback=local_path),
    ] = None,
) -> None:
    """Run a local cluster with sample data until Ctrl-C."""
    with ExitStack() as stack:
        folder = data_dir or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="shardforge-demo-")))
        try:
            if folder.exists() and any(folder.iterdir()):
                raise StorageError(f'the folder "{folder}" is not empty', "F0000")
            cluster = stack.enter_context(ProcessCluster(partial(_node, folder)))
            stack.callback(cluster.stop)
            cluster.grow(nodes)
            running = cluster.running
            _load(running[0].dsn)
        except DatabaseError as error:
            fail(error)
        ports = ",".join(str(node.port) for node in running)
        hosts = ",".join("127.0.0.1" for _ in running)
        typer.echo(f"A cluster of {nodes} is ready, with sample tables city and visit. Connect to any node:\n")
        for node in running:
            typer.echo(f"    psql -h 127.0.0.1 -p {node.port} -U shardforge shardforge")
        typer.echo(f"\nor to all of them:\n\n    host={hosts} port={ports} user=shardforge dbname=shardforge")
        typer.echo(f"\n{running[0].greeting.strip().splitlines()[-1]}")  # the address of its console
        typer.echo(f"Or check its status with: shardforge cluster status --host {running[-1].address}")
        for number in (signal.SIGINT, signal.SIGTERM):  # a shell starts background jobs with SIGINT ignored
            signal.signal(number, signal.default_int_handler)
        try:
            typer.echo("Ctrl-C stops it.")
            signal.pause()
        except KeyboardInterrupt:
            typer.echo("stopping")


def _load(dsn: str) -> None:
    """Load the sample data."""
    import psycopg  # imported lazily, since it takes a quarter of a second

    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute(SAMPLE)
