"""Implements `shardforge cluster`: status as tables or JSON, verification, node removal and the cluster key."""

from __future__ import annotations

import json
import select
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer
from rich.console import Console, Group
from rich.live import Live
from rich.progress import Progress, TaskID
from rich.table import Table

from shardforge.cli import cluster_tables as tables
from shardforge.cli.comparison import compare_replicas
from shardforge.cli.integrity import check_constraints
from shardforge.cli.output import fail
from shardforge.cli.remote import Remote, with_remote
from shardforge.cluster.names import resolve
from shardforge.errors import DatabaseError, StorageError

app = typer.Typer(
    help="Inspect a running cluster, remove nodes, and manage the secret key that nodes need to join.",
    no_args_is_help=True,
)

JsonOption = Annotated[bool, typer.Option("--json", help="Print JSON instead of tables.")]
WatchOption = Annotated[bool, typer.Option("--watch", help="Refresh the output every second.")]
NodeOption = Annotated[str, typer.Option(help="The node's id or name.")]
YesOption = Annotated[
    bool, typer.Option("--yes", help="Do not ask for confirmation if shards would be left with too few replicas.")
]

WATCH_SECONDS = 1.0
POLL_SECONDS = 0.2
SILENCE_SECONDS = 60.0

EXIT_DIFFERENT = EXIT_DECLINED = 1
EXIT_INCOMPLETE = 3
EXIT_BY_HEALTH = {"healthy": 0, "degraded": 1, "unavailable": 3}


def fetch_status(remote: Remote | str) -> dict[str, Any]:
    """Fetch the cluster's status document from a node. Raises DatabaseError."""
    status: dict[str, Any] = json.loads((Remote(remote) if isinstance(remote, str) else remote).ask("status"))
    return status


def _show(
    fetch: Callable[[], dict[str, Any]], render: Callable[[dict[str, Any]], list[Table]], *, as_json: bool, watch: bool
) -> dict[str, Any]:
    """Fetch and print a document, repeatedly if `watch` is set. Returns the last one fetched."""
    console, found = Console(markup=False), fetch()
    if as_json:
        typer.echo(json.dumps(found, indent=2))
    elif not watch:
        console.print(*render(found))
    else:
        with suppress(KeyboardInterrupt), Live(console=console, refresh_per_second=4) as live:
            while True:
                live.update(Group(*render(found)))
                time.sleep(WATCH_SECONDS)
                found = fetch()
    return found


@app.command()
@with_remote
def status(
    remote: Remote,
    json_: JsonOption = False,
    watch: WatchOption = False,
    locks: Annotated[bool, typer.Option("--locks", help="Show lock waiters and holders, waiters first.")] = False,
    jobs: Annotated[
        bool, typer.Option("--jobs", help="Show each background job's last success and last error.")
    ] = False,
    check: Annotated[
        bool, typer.Option("--check", help="Exit with 0 if the cluster is healthy, 1 if degraded, 3 if unavailable.")
    ] = False,
) -> None:
    """Show the cluster's health, nodes and shards."""
    if locks:
        _show(lambda: json.loads(remote.ask("locks")), tables.locks, as_json=json_, watch=watch)
    show = tables.jobs if jobs else tables.whole
    found = fetch_status(remote) if locks else _show(partial(fetch_status, remote), show, as_json=json_, watch=watch)
    if check:
        raise typer.Exit(EXIT_BY_HEALTH[found["health"]])


@app.command()
@with_remote
def nodes(remote: Remote, json_: JsonOption = False, watch: WatchOption = False) -> None:
    """List the nodes with their addresses, liveness and replica counts."""
    _show(partial(fetch_status, remote), lambda found: [tables.nodes(found)], as_json=json_, watch=watch)


@app.command()
@with_remote
def shards(remote: Remote, json_: JsonOption = False, watch: WatchOption = False) -> None:
    """List the shards with their leaders, voters, learners and replication lag."""
    _show(partial(fetch_status, remote), lambda found: [tables.shards(found)], as_json=json_, watch=watch)


@app.command()
@with_remote
def events(remote: Remote, json_: JsonOption = False, watch: WatchOption = False) -> None:
    """List the cluster's recent events."""
    _show(partial(fetch_status, remote), lambda found: [tables.events(found)], as_json=json_, watch=watch)


@app.command()
@with_remote
def verify(
    remote: Remote,
    json_: JsonOption = False,
    constraints: Annotated[
        bool, typer.Option("--constraints", help="Also check all constraints and indexes against the rows.")
    ] = False,
) -> None:
    """Compare the replicas of every shard byte for byte. The cluster can stay under load.

    The exit code is 1 if replicas differ or a check fails, and 3 if something could not be checked.
    """
    found = compare_replicas(remote, quiet=json_)
    equal = all(shard["equal"] for shard in found)
    complete = all(shard["complete"] for shard in found)
    cut = {at: key for shard in found for at, key in shard.get("cut", {}).items()}  # COMPAT 0.6: no "cut"
    document: dict[str, Any] = {"equal": equal, "complete": complete, "shards": found}
    if not json_:
        Console().print(tables.replicas(found))
        for shard, replica in ((s, r) for s in found for r in s["replicas"] if r["error"]):
            typer.echo(f"shard {shard['id']}, node {replica['node']}: {replica['error']}", err=True)
        for at, key in cut.items():
            typer.echo(f"broken: the shard boundary {at} has the key {key} as a prefix, so that key's row can be lost")
            typer.echo("  Upgrade all nodes, stop the table's writers, and merge the two shards.")
    states = set()
    if constraints:
        document["constraints"] = check_constraints(remote, quiet=json_)
        states = {finding["state"] for finding in document["constraints"]["findings"]}
    if json_:
        typer.echo(json.dumps(document, indent=2))
    if not equal or cut or "broken" in states:
        raise typer.Exit(EXIT_DIFFERENT)
    if not complete or "unchecked" in states:
        raise typer.Exit(EXIT_INCOMPLETE)


@app.command()
@with_remote
def leave(remote: Remote, node: NodeOption, yes: YesOption = False) -> None:
    """Move a node's replicas to other nodes, and then remove it from the cluster.

    Removing the first process of a machine also removes the machine's other processes.
    """
    _remove_node(remote, "leave", node, yes=yes)


@app.command()
@with_remote
def decommission(remote: Remote, node: NodeOption, yes: YesOption = False) -> None:
    """Remove a node that is permanently down from the cluster."""
    _remove_node(remote, "decommission", node, yes=yes)


@app.command()
def key(data_dir: Annotated[Path, typer.Option(help="The data directory of any member.")] = Path("data")) -> None:
    """Print the cluster key, the secret that a new node needs to join.

    Run this on a machine that hosts a node.
    """
    from shardforge.storage.layout import DataDirectory  # imported lazily to keep other commands fast

    try:
        secret, *_ = DataDirectory.key_in(data_dir)
    except PermissionError as error:
        fail(StorageError(f'data directory "{data_dir}" cannot be read: {error.strerror}', "42501"))
    except DatabaseError as error:
        fail(error)
    if not secret:
        hint = "Pass a member's data directory. A cluster gets its key when a node of this release first leads it."
        fail(StorageError(f'data directory "{data_dir}" has no cluster key', "F0000", hint=hint))
    typer.echo(secret)


@app.command()
@with_remote
def rotate_key(remote: Remote) -> None:
    """Replace the cluster key without downtime.

    Afterwards the old key is rejected, and so are nodes that have left the cluster.
    """
    members, goal = _active_members(remote), _poll_rotation(remote, 0)[0]
    try:
        _await_rotation(remote, goal)
        while gone := members - (members := _active_members(remote)):
            typer.echo(
                f"node {min(gone)} was removed during the rotation and may know the new key: rotating again", err=True
            )
            _await_rotation(remote, _poll_rotation(remote, 0)[0])
    except KeyboardInterrupt, DatabaseError:
        typer.echo(
            "The rotation may still finish, but the old key may still be valid. Run this command again.", err=True
        )
        raise
    typer.echo(
        "The cluster has a new key. Print it with `shardforge cluster key`, and update the key files for new nodes."
    )
    if remote.tls or remote.node.tls_ca:
        typer.echo("A removed node's certificate is still accepted. To revoke it, replace the certificate authority.")


def _active_members(remote: Remote) -> set[int]:
    return {node["id"] for node in fetch_status(remote)["nodes"] if node["state"] == "active"}


def _poll_rotation(remote: Remote, goal: int) -> tuple[int, bool, str]:
    """Poll a key rotation, or start one if `goal` is 0.

    Returns the goal that identifies the rotation, whether it is done, and what it is waiting for.
    """
    goal, done, obstacle = msgspec.msgpack.decode(remote.ask("key.rotate", msgspec.msgpack.encode(goal)))[:3]
    return goal, done, obstacle


def _await_rotation(remote: Remote, goal: int) -> None:
    reported, responded_at = "", time.monotonic()
    while True:
        try:
            _, done, obstacle = _poll_rotation(remote, goal)
            responded_at = time.monotonic()
        except DatabaseError:  # the last step also closes this connection, and the controller may change
            if time.monotonic() > responded_at + SILENCE_SECONDS:
                raise
            done, obstacle = False, reported
        if done:
            return
        if obstacle and obstacle != reported:
            typer.echo(f"waiting: {obstacle}", err=True)
        reported = obstacle
        time.sleep(WATCH_SECONDS)


def _remove_node(remote: Remote, method: str, node_name: str, *, yes: bool) -> None:
    """Request the removal of a node, and show progress until the node is gone."""
    document = fetch_status(remote)
    node = resolve(document, node_name)
    if not yes and (loss := copies_lost(document, node)):
        _confirm(loss)
    remote.ask(method, msgspec.msgpack.encode(node))
    with Progress() as progress:
        task: TaskID | None = None
        while True:
            document = fetch_status(remote)
            shards = document["shards"]
            leaving = {one["id"] for one in document["nodes"] if node in (one["id"], one.get("machine"))}
            held = sum(not leaving.isdisjoint((*s["voters"], *s["voters_outgoing"], *s["learners"])) for s in shards)
            if task is None:
                task = progress.add_task(f"node {node}: replicas moved away", total=len(shards))
            progress.update(task, completed=len(shards) - held)
            if all(member["id"] != node for member in document["nodes"]):
                break
            time.sleep(POLL_SECONDS)
    typer.echo(f"node {node} has left the cluster; its process stops by itself")


def copies_lost(document: dict[str, Any], node: int) -> str:
    """Return a warning if removing the node would leave shards with too few voters, or "" otherwise."""
    machines = {one["machine"] for one in document["nodes"] if one["state"] == "active" and not one["observer"]}
    left, target = len(machines - {node}), document["copies_wanted"]
    if node not in machines or not 0 < left < target:
        return ""
    if left < target - 1 and not any(one["id"] == node and one["alive"] for one in document["nodes"]):
        return (
            f"Without node {node}, each commit would be on fewer disks. The node keeps its votes, and this command"
            " waits, until you add a node or lower replication.factor."
        )
    risks = {1: "A commit would be acknowledged when one disk has it. ", 2: "Commits would need both nodes. "}
    return f"Without node {node}, each shard has {left} of {target} voters. {risks.get(left, '')}Add a node first."


def _confirm(warning: str) -> None:
    """Ask for confirmation, and exit if it is declined.

    A script that supplies no answer only gets the warning, since it may have been written before the prompt existed.
    """
    typer.echo(warning, err=True)
    if sys.stdin.isatty():
        agreed = typer.confirm("Continue?", err=True)
    else:
        answer = sys.stdin.readline() if select.select([sys.stdin], [], [], POLL_SECONDS)[0] else ""
        agreed = not answer or answer.strip().lower() in ("y", "yes")
    if not agreed:
        typer.echo("Nothing was changed.", err=True)
        raise typer.Exit(EXIT_DECLINED)
