"""pgbench scripts on one ShardForge node and one PostgreSQL, in turn."""

from __future__ import annotations

from collections.abc import Mapping

from bench.load import script_rate
from bench.options import parse
from bench.report import Report
from bench.servers import beside_postgres


def compare(name: str, description: str | None, tables: str, scripts: Mapping[str, str]) -> None:
    """Make the tables, run each script by its name, and print rates and ratios."""
    options = parse(description, seconds=8, rounds=3, clients=8, mode="prepared")
    with beside_postgres() as servers:
        report = Report(name, servers)
        for server in servers:
            server.execute(tables)
        for what, script in scripts.items():
            rounds = [
                [script_rate(server, script, options.clients, options.seconds, options.mode) for server in servers]
                for _ in range(options.rounds)
            ]
            report.rounds(what, rounds)
