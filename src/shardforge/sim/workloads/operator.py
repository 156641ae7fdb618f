"""Sends operator commands to random nodes. A command can fail because of a fault, but must find no inconsistency."""

from __future__ import annotations

import asyncio
import json
from typing import Any

from shardforge.errors import DatabaseError
from shardforge.node.admin import LOCKS, MOVE, SCATTER
from shardforge.node.controller.consistency_check import VERIFY
from shardforge.node.integrity import BEGIN_CHECK, POLL_CHECK
from shardforge.node.reports import STATUS
from shardforge.node.safety import CHECK_STOP, MAY_STOP
from shardforge.sim import truth
from shardforge.sim.clients import Client
from shardforge.sql.session.session import Session

PAUSE_SECONDS_MAX = 6.0


class Operator:
    """Runs the commands that do not stop a node. Restarts, replacements, splits and merges are injected as faults."""

    def __init__(self) -> None:
        self._anomalies: list[str] = []

    async def prepare(self, session: Session) -> None:
        """Do nothing. This workload uses the tables of the others."""

    async def step(self, client: Client) -> None:
        """Read the metrics and the status, and send one command."""
        await asyncio.sleep(client.random.uniform(0, PAUSE_SECONDS_MAX))
        client.read_metrics()
        try:
            status = await client.command(STATUS, b"")
            await self._command(client, json.loads(status))
        except DatabaseError as error:
            if error.sqlstate == "XX000":
                self._anomalies.append(f"an operator was told {error!r}")

    async def _command(self, client: Client, status: dict[str, Any]) -> None:
        chance, choice = client.random.random(), client.random.choice
        shards, nodes = ([one["id"] for one in status[key]] or [1] for key in ("shards", "nodes"))
        if chance < 0.3:
            if not (compared := await client.command(VERIFY, choice(shards)))["equal"]:
                self._anomalies.append(f"replicas differ: {compared}")
        elif chance < 0.4:
            check = await client.command(BEGIN_CHECK, None)
            while not (progress := await client.command(POLL_CHECK, (*check, 0))).done:
                continue
            self._anomalies += truth.broken(progress.findings)
        elif chance < 0.5:
            self._anomalies += (await client.attempt(truth.unreserved_numbers)).value or []
        elif chance < 0.7:
            await client.command(MOVE, (choice(shards), choice(nodes), choice(nodes)))
        elif chance < 0.8:
            await client.command(SCATTER, ("shardforge", "public", ""))
        else:
            await client.command(LOCKS, b"")
            await client.command(choice((MAY_STOP, CHECK_STOP)), None)

    async def judge(self, session: Session) -> list[str]:
        """Check every constraint and index, including those in restored tables."""
        return self._anomalies + await truth.broken_constraints(session)
