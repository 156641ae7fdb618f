"""Witnesses: other orders of a scene's steps, which explain an outcome if PostgreSQL answers them in the same way."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from itertools import permutations, product

from tests.interleavings.playing import Outcome
from tests.interleavings.scenes import Step

FAIL, NOTHING = "SELECT 1 / 0", "SELECT 1"

Witness = list[tuple[int | None, Step]]
"""Steps, each with the number of the scene's step whose answer it must give, if there is one."""


class History:
    """The steps of a scene with their outcome. A step is *settled* if a rule has explained its answer already."""

    def __init__(self, steps: Sequence[Step], outcome: Outcome) -> None:
        self._steps = steps
        self._outcome = outcome
        self.as_sent = sorted(range(len(steps)), key=outcome.sent.__getitem__)
        self.as_ended = sorted(self.as_sent, key=lambda step: (outcome.ended[step], outcome.waited(step)))
        self.transactions = sorted(_transactions(steps), key=lambda own: self.as_ended.index(own[-1]))
        """The numbers of the steps of each transaction."""
        ends = [(own, outcome.answers[own[-1]]) for own in self.transactions]
        self.committed = [own for own, end in ends if not end.failed and end.status != "ROLLBACK"]

    def transaction_of(self, step: int) -> list[int]:
        return next(own for own in self.transactions if step in own)

    def _cast(self, step: int, settled: Collection[int]) -> tuple[int | None, Step]:
        """A step for a witness. One that is settled has changed no row, and only its failure is played."""
        session, sql = self._steps[step]
        if step not in settled:
            return step, self._steps[step]
        if sql == "COMMIT":
            return None, Step(session, "ROLLBACK")
        return None, Step(session, FAIL if self._outcome.answers[step].failed else NOTHING)

    def serial_orders(self, transactions: Sequence[list[int]], settled: Collection[int]) -> Iterator[Witness]:
        """The transactions one after the other, in each order that agrees with real time."""
        sent, ended = self._outcome.sent, self._outcome.ended
        for order in permutations(transactions):
            if not any(ended[later[-1]] < sent[own[0]] for n, own in enumerate(order) for later in order[n + 1 :]):
                yield [self._cast(step, settled) for own in order for step in own]

    def restarts(self, settled: Collection[int], *, keep_snapshots: bool) -> Iterator[Witness]:
        """The steps as they were sent, but one that has waited may be sent later, up to the end of its wait."""
        sent = self._outcome.sent
        waiters = [step for step in self.as_sent if self._outcome.waited(step)]
        for times in product(*(self._restart_times(step, settled) for step in waiters)):
            moved = {step: time for step, time in zip(waiters, times, strict=True) if time > sent[step]}
            moments = []
            for step in self.as_sent:
                own = [self._cast(step, settled)]
                if step in moved:
                    own = [(None, Step(self._steps[step].session, NOTHING))] if keep_snapshots else []
                woken = [self._cast(one, settled) for one, time in moved.items() if time == sent[step]]
                moments.append([[*own, *order] for order in permutations(woken)])
            for chosen in product(*moments):
                yield [one for moment in chosen for one in moment]

    def _restart_times(self, step: int, settled: Collection[int]) -> list[int]:
        sent, ended = self._outcome.sent[step], self._outcome.ended[step]
        if step in settled:
            return [ended]
        failed = [one for one, answer in enumerate(self._outcome.answers) if answer.failed]  # an error frees locks too
        ends = [own[-1] for own in self.transactions] + failed
        between = {self._outcome.ended[one] for one in ends} & set(range(sent + 1, ended))
        return [ended, sent, *sorted(between)]

    def after_others(self, step: int, ending: str, settled: Collection[int]) -> Witness:
        """What has ended before a step, then COMMIT or ROLLBACK in all other sessions, and then the step."""
        before = [self._cast(one, settled)[1] for one in self.as_ended[: self.as_ended.index(step)]]
        session = self._steps[step].session
        before += [Step(other, ending) for other in sorted({one.session for one in before} - {session})]
        return [*((None, one) for one in before), (step, self._steps[step]), (None, Step(session, "ROLLBACK"))]


def _transactions(steps: Sequence[Step]) -> list[list[int]]:
    found: list[list[int]] = []
    blocks: dict[str, list[int]] = {}
    for number, (session, sql) in enumerate(steps):
        if session in blocks:
            blocks[session].append(number)
        else:
            found.append([number])
        if sql == "BEGIN":
            blocks[session] = found[-1]
        elif sql in ("COMMIT", "ROLLBACK"):
            del blocks[session]
    return found
