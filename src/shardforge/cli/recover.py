"""Implements `shardforge recover`, which builds a new cluster from the survivors after a permanent loss of quorum."""

from __future__ import annotations

import dataclasses
import os
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from shardforge.cli.output import ConfigOption, fail
from shardforge.config import load
from shardforge.errors import DatabaseError
from shardforge.ids import META_SHARD
from shardforge.losses import Losses

if TYPE_CHECKING:
    from shardforge.node.recovery import Survey, Survivor

REPLICAS = "replicas"
PARTIAL = "partial-transactions"
FORMAT = "{:<8} {:<6} {:<10} {:>12}  {:<24} {}"


def recover(
    directory: Annotated[
        Path, typer.Argument(help="The data directory of a surviving node. The node must be stopped.")
    ],
    others: Annotated[
        list[Path] | None,
        typer.Option("--from", help="Another surviving node's data directory, or a copy of it."),
    ] = None,
    config: ConfigOption = None,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    accept_data_loss: Annotated[
        bool, typer.Option("--accept-data-loss", help="Continue without the rows of missing or corrupt replicas.")
    ] = False,
    keep_partial: Annotated[
        bool,
        typer.Option(
            "--keep-partial", help="Do not roll shards back to a common timestamp. This can leave partial transactions."
        ),
    ] = False,
) -> None:
    """Rebuild a working cluster from surviving data after a majority of the nodes is permanently lost."""
    try:
        settings = load(config, os.environ, {})
        from shardforge.node import recovery  # imported lazily to keep other commands fast

        with recovery.survey(directory, others or [], settings) as surveyed:
            survey = dataclasses.replace(surveyed, point=None) if keep_partial else surveyed
            _show(survey)
            losses = _losses(survey, accept_data_loss=accept_data_loss, keep_partial=keep_partial)
            losses.check(f"Nothing was changed. {recovery.HINT}")
            for loss in losses.accepted:
                typer.echo(f"Accepted: {loss.what}")
            if not (yes or typer.confirm("Create a new cluster from this data?")):
                typer.echo("Nothing was changed.")
                raise typer.Exit(1)
            node, lost = survey.directory.node.node_id, [*survey.lost, *sorted(survey.present)]
            recovery.recover(survey, settings, time.time_ns() // 1000)
    except DatabaseError as error:
        fail(error)
    gone = [one for one in lost if one != node]
    typer.echo(f"Node {node} is now a single-node cluster. Start it:")
    typer.echo(f"  shardforge start --data-dir {directory}")
    typer.echo("Join new nodes with empty data directories to it, then remove each lost node:")
    for one in gone:
        typer.echo(f"  shardforge cluster decommission --node {one}")


def _losses(survey: Survey, *, accept_data_loss: bool, keep_partial: bool) -> Losses:
    losses = Losses(kind for kind, accepted in ((REPLICAS, accept_data_loss), (PARTIAL, keep_partial)) if accepted)
    for what in survey.losses:
        losses.add(REPLICAS, f"{what}, so some transactions may be incomplete", "--accept-data-loss")
    if survey.may_be_partial:
        what = (
            "the shards do not end at one timestamp, so some transactions may be incomplete, and sequences may repeat"
        )
        losses.add(PARTIAL, what, "--keep-partial")
    return losses


def _show(survey: Survey) -> None:
    identity = survey.directory.identity
    typer.echo(f'Cluster "{identity.name}", from the data of node {survey.directory.node.node_id}')
    if survey.lost:
        typer.echo(f"Not supplied: the data of node {', '.join(map(str, survey.lost))}")
    typer.echo("")
    typer.echo(FORMAT.format("SHARD", "FROM", "VOTERS", "LAST ENTRY", "LAST COMMIT (UTC)", "COMPLETE"))
    for one in survey.survivors:
        typer.echo(FORMAT.format(*_row(one, survey.timeline.time_of(one.extent.newest))))
    for shard in survey.missing:
        lost = "the commits since its split" if survey.is_split_again(shard.id) else "all rows"
        typer.echo(FORMAT.format(shard.id, "none", "", "", "", f"NO: {lost} are lost"))
    for damaged in survey.damaged:
        typer.echo(f"Corrupt: shard {damaged.shard} in {damaged.directory.path}: {damaged.problem}")
    typer.echo("")
    if not all(one.complete for one in survey.survivors):
        typer.echo(
            'Where COMPLETE says "unknown", the lost nodes may have stored commits that this data does not have.'
        )
    if survey.point is not None:
        cut_at = _utc(survey.timeline.time_of(survey.point.timestamp))
        typer.echo(
            f"All shards are rolled back to {cut_at} UTC. They have every commit up to then. Later ones are removed."
        )
    typer.echo("The lost nodes can never rejoin this cluster. Their data will not be used, even if it is found later.")


def _row(one: Survivor, commit_us: int) -> tuple[str, ...]:
    return (
        f"{one.shard.id} meta" if one.shard.id == META_SHARD else str(one.shard.id),
        str(one.directory.node.node_id),
        ", ".join(map(str, one.extent.voters)),
        f"{one.extent.last:,}",
        _utc(commit_us) if commit_us else "none recently",
        "yes" if one.complete else "unknown",
    )


def _utc(time_us: int) -> str:
    return f"{datetime.fromtimestamp(time_us / 1e6, UTC):%Y-%m-%d %H:%M:%S.%f}"[:23]
