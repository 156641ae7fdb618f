"""Runs the steps of `shardforge migrate`: opens the connections that each needs, and prints its messages."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import typer
from psycopg.conninfo import make_conninfo

from shardforge.cli.output import fail
from shardforge.losses import LossError, Losses
from shardforge.migration import database, findings, way_back
from shardforge.migration.layout import Layout
from shardforge.migration.move import Move
from shardforge.migration.selection import Selection
from shardforge.migration.servers import Say, Server
from shardforge.migration.sides import Sides
from shardforge.migration.switch import Switch, check_finished
from shardforge.migration.trial import Trial


@dataclass(frozen=True, slots=True)
class Steps:
    """The steps of a migration, with the options that they share."""

    source: Server
    cluster_dsn: str
    name: str
    """The target database, or empty to use the one in the connection string."""
    left_out: Selection
    again: Collection[str]
    reverse_dsn: str | None
    skip_errors: bool
    accept: Collection[str]
    shard_by: str | None

    def _layout(self) -> Layout | None:
        return None if self.shard_by is None else Layout(self.source, self.shard_by)

    def target(self) -> Server:
        """Connect to the target database."""
        return Server("the cluster", make_conninfo(self.cluster_dsn, dbname=self.name or None))

    @contextmanager
    def _sides(self) -> Iterator[Sides]:
        with closing(self.target()) as target:
            yield Sides(
                self.source, target, typer.echo, self.left_out, skip_errors=self.skip_errors, accept=self.accept
            )

    def check(
        self, pg_dump: Path | None, extensions: Path | None, *, has_cluster: bool, reverse: bool, data_only: bool
    ) -> None:
        """Check whether the migration would work. Exits with code 1 if something blocks it or would be lost."""
        from shardforge.embedded import EmbeddedClient  # imported lazily, since it loads the whole server

        trial, cluster, dsn = Trial(self.source, self.left_out, self._layout()), None, self.reverse_dsn
        with ExitStack() as stack:
            if has_cluster:
                cluster = stack.enter_context(closing(Server("the cluster", self.cluster_dsn)))
                name = self.name or cluster.connection.info.dbname
                trial.try_cluster(cluster, name, data_only=data_only)
                dsn = dsn or cluster.dsn_with_password
                if not database.exists(cluster, name):
                    dsn = make_conninfo(dsn, dbname=cluster.connection.info.dbname)
            trial.try_rollback(dsn, needed=reverse)
            node = stack.enter_context(EmbeddedClient(None, "shardforge", "", extensions))
            scratch = stack.enter_context(closing(Server("the trial", node.dsn)))
            trial.try_definitions(scratch, cluster, pg_dump, skips=self.skip_errors or data_only)
        for line in findings.lines(trial.found):
            typer.echo(line)
        if trial.wanted:
            typer.echo(f"{trial.made} of {trial.wanted} roles and objects can be created in ShardForge.")
        if trial.layout_summary:
            typer.echo(trial.layout_summary)
        losses = Losses(self.accept)
        findings.report(trial.found, losses)
        try:
            losses.check()
        except LossError as error:
            fail(error, 1)
        if any(one.blocks for one in trial.found):
            raise typer.Exit(1)
        typer.echo("The database can be migrated.")

    def move(self, pg_dump: Path | None, *, data_only: bool) -> None:
        """Create the target database if it does not exist, and migrate into it."""
        layout = self._layout()
        with closing(Server("the cluster", self.cluster_dsn)) as cluster:
            if self.name and not database.exists(cluster, self.name):
                found = database.create(self.source, cluster, self.name, anyhow=self.skip_errors)
                findings.refuse(
                    () if self.skip_errors else found, "Create the target database yourself, with another locale."
                )
                for line in findings.lines(found, "Left out"):
                    typer.echo(line)
        with self._sides() as sides:
            Move(sides, layout).run(pg_dump, self.again, data_only=data_only)
        typer.echo(
            "Changes are now being replicated. When ready, stop the application's writes and rerun with --finish."
        )

    def switch(self, verdict: Say, *, finish: bool, reverse: bool) -> None:
        """Finish the migration, start reverse replication, or both."""
        with self._sides() as sides:
            dsn = self.reverse_dsn or sides.target.dsn_with_password
            if finish:
                Switch(sides, verdict).finish(self.again, dsn if reverse else None)
            else:
                check_finished(sides)
                way_back.WayBack(sides).open_later(dsn)

    def go_back(self, verdict: Say) -> None:
        """Roll the application back to the source database. A second run overwrites nothing there."""
        with self._sides() as sides:
            back = way_back.WayBack(sides)
            if sides.recall(way_back.RETURNED):
                typer.echo("The application was already rolled back, so the databases are not compared.")
            else:
                check_finished(sides)
                verdict(way_back.STAY)
                back.compare(self.again)
            verdict(way_back.GO)
            back.hand_over()
