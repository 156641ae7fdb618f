"""Aggregates per-statement metrics over all processes, for pg_stat_statements and the console.

Each process counts the executions of each distinct statement in a `Tally`. `Statements` requests the tallies of all
processes and sums them. The private functions at the end of the file handle those requests.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

from shardforge.rpc.calls import NOTHING
from shardforge.rpc.questions import Question
from shardforge.scheduler.yielding import each, run_preemptible
from shardforge.sql.session.instance import Instance
from shardforge.telemetry.statement_metrics import Example, Identity, StatementMetrics, StatementStats, Work, summed
from shardforge.telemetry.statement_tallies import StatementTable, Tally
from shardforge.versions import ClusterVersion


class Statements:
    """Reads and resets the statement metrics of the whole cluster on behalf of a session."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance

    async def counted(self, may_watch: Callable[[str], bool]) -> StatementStats:
        """Return the totals. Text and query id are hidden for roles whose activity the reader may not see."""
        found = await _COUNTED.ask_all(self._instance, None)
        sums = summed(each([one for process in found for one in process.statements]))
        shown = [one if may_watch(one.identity.user) else _redacted(one) for one in each(sums)]
        return StatementStats(shown, sum(one.evictions for one in found), max(one.reset_us for one in found))

    async def misses(self) -> dict[Identity, Counter[str]]:
        """Return how often each statement had to be planned, by the reason for the plan cache miss."""
        sums: dict[Identity, Counter[str]] = {}
        for process in await _MISSES.ask_all(self._instance, None):
            for identity, misses in each(process):
                sums.setdefault(identity, Counter()).update(misses)
        return sums

    async def work(self, window: int) -> dict[Identity, Work]:
        """Return the work done by each statement in the last `window` minutes, or over all time."""
        sums: dict[Identity, Work] = {}
        for process in await _WORK.ask_all(self._instance, window):
            for identity, work in each(process):
                sums[identity] = work.plus(sums.get(identity, Work()))
        return sums

    async def example(self, which: Identity) -> Example | None:
        """Return an example execution of a planned statement, if any responding process has recorded one."""
        local = await _example(self._instance, which)
        found = local or [one for others in await _EXAMPLE.ask_others(self._instance, which) for one in others]
        return found[0] if found else None

    async def reset(self, which: Identity) -> None:
        """Reset the metrics of the statements that match all non-empty fields of `which`."""
        await _RESET.ask_all(self._instance, which)


async def begin_minute(table: StatementTable, minute: int) -> None:
    """If a new minute has started, make each of the process's tallies record its current counts."""
    if minute > table.minute:
        table.minute = minute
        if table.tallies:
            await run_preemptible(_mark, list(table.tallies.values()), minute)


def _mark(tallies: list[Tally], minute: int) -> None:
    for tally in each(tallies):
        tally.mark(minute)


def _redacted(one: StatementMetrics) -> StatementMetrics:
    return one._replace(identity=one.identity._replace(query_id=0), text="<insufficient privilege>", search_path="")


def _tallies(instance: Instance) -> Iterator[tuple[Identity, Tally]]:
    """Yield the process's tallies, each with its role's current name, which is empty for a dropped role."""
    names = {str(role.id): role.name for role in instance.catalog.role_snapshot().roles()}
    for tally in each(list(instance.telemetry.statements.tallies.values())):
        yield tally.identity._replace(user=names.get(tally.user, "")), tally


async def _counted(instance: Instance, _: None) -> StatementStats:
    table = instance.telemetry.statements
    statements = [tally.metrics()._replace(identity=identity) for identity, tally in _tallies(instance) if tally.calls]
    return StatementStats(statements, table.evictions, table.reset_us or instance.started_us)


async def _misses(instance: Instance, _: None) -> list[tuple[Identity, dict[str, int]]]:
    return [(identity, tally.misses) for identity, tally in _tallies(instance) if tally.misses]


async def _work(instance: Instance, window: int) -> list[tuple[Identity, Work]]:
    minute = instance.telemetry.statements.minute
    return [(identity, work) for identity, tally in _tallies(instance) if (work := tally.work(window, minute)).calls]


async def _example(instance: Instance, which: Identity) -> list[Example]:
    role = instance.catalog.role_named(which.user)
    tally = None if role is None else instance.telemetry.statements.tallies.get(which._replace(user=str(role.id)))
    return [] if tally is None or tally.example is None else [tally.example]


async def _reset(instance: Instance, which: Identity) -> bool:
    table = instance.telemetry.statements
    for identity, tally in _tallies(instance):
        matches = all(not wanted or wanted == part for wanted, part in zip(which, identity, strict=True))
        if matches and not tally.dropped:
            table.drop([tally])
    if not any(which):
        table.evictions, table.reset_us = 0, instance.clock.wall_us()
    return True


_COUNTED: Final = Question("statements", NOTHING, StatementStats, _counted)
_RESET: Final = Question("reset_statements", Identity, bool, _reset)
_MISSES: Final = Question("plan_misses", NOTHING, list[tuple[Identity, dict[str, int]]], _misses)
_WORK: Final = Question("statement_work", int, list[tuple[Identity, Work]], _work)
_EXAMPLE: Final = Question("statement_example", Identity, list[Example], _example, ClusterVersion.V0_7)
QUESTIONS: Final = (_COUNTED, _EXAMPLE, _MISSES, _RESET, _WORK)
