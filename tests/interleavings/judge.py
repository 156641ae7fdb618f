"""The judge of an outcome. It knows no scene, and computes no answer: PostgreSQL must give each one that it accepts.

An outcome that is not PostgreSQL's needs a witness: other steps, for which PostgreSQL has just these answers and rows.
Each way to make a witness is a serial order, or a rule of docs/transactions.md whose conditions the judge checks.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import permutations, product
from typing import NamedTuple

from tests.interleavings.playing import Answer, Outcome
from tests.interleavings.reference import Recorded
from tests.interleavings.scenes import Scene, Step

CONFLICT, DEADLOCK = "40001", "40P01"
FAIL, NOTHING = "SELECT 1 / 0", "SELECT 1"

Witness = list[tuple[int | None, Step]]
"""Steps, each with the number of the scene's step whose answer it must give, if there is one."""


class Verdict(NamedTuple):
    accepted: bool
    reason: str
    step: int | None = None
    """The step at which the fault shows."""


class Judge:
    """The judge of one outcome of a scene."""

    def __init__(self, scene: Scene, ours: Outcome, reference: Recorded) -> None:
        self._scene, self._steps, self._ours, self._reference = scene, scene.steps, ours, reference
        theirs = reference.outcome(scene.schema, scene.level, self._steps)
        if theirs is None:
            raise LookupError(f"PostgreSQL's outcome is not recorded: {scene}")
        self.theirs = theirs
        self._as_sent = sorted(range(len(self._steps)), key=ours.sent.__getitem__)
        self._transactions = _transactions(self._steps)
        self._retries = [n for n in self._as_sent if ours.answers[n].status in (CONFLICT, DEADLOCK)]

    def verdict(self) -> Verdict:
        ours, theirs = self._ours, self.theirs
        if (ours.answers, ours.tables) == (theirs.answers, theirs.tables):
            return Verdict(True, "as in PostgreSQL")
        differing = [n for n in self._as_sent if ours.answers[n] != theirs.answers[n]]
        first = min(differing, key=ours.ended.__getitem__, default=None)
        if not self._constraints_hold():
            return Verdict(False, "a constraint is broken", first)
        for step in self._retries:
            if not self._may_demand_retry(step):
                return Verdict(False, f"a {ours.answers[step].status} that PostgreSQL lacks", step)
        if any(self._proves(witness, self._scene.level) for witness in self._restarts(self._retries)):
            return Verdict(True, "a statement that waited has begun again, or must be retried")
        if any(self._proves(witness, "committed") for witness in self._serial_orders(self._transactions)):
            return Verdict(True, "a serial order", first)
        return Verdict(False, "answers or rows that nothing explains", first)

    def _play(self, witness: Witness, level: str) -> Outcome | None:
        return self._reference.outcome(self._scene.schema, level, [step for _, step in witness])

    def _proves(self, witness: Witness, level: str) -> bool:
        found = self._play(witness, level)
        if found is None or found.tables != self._ours.tables:
            return False
        return all(
            n is None or self._ours.answers[n] == its for (n, _), its in zip(witness, found.answers, strict=True)
        )

    def _constraints_hold(self) -> bool:
        """Whether PostgreSQL takes the rows. This only names a fault: no witness has rows that break a constraint."""
        found = self._play([(None, Step("A", self._scene.schema.refill(self._ours.tables)))], "committed")
        return found is None or not found.answers[0].failed

    def _cast(self, step: int, settled: Sequence[int]) -> tuple[int | None, Step]:
        """A step for a witness. One whose answer a rule has settled is replaced by one that has the same effect."""
        session, sql = self._steps[step]
        if step not in settled:
            return step, self._steps[step]
        return None, Step(
            session, "ROLLBACK" if sql == "COMMIT" else FAIL if self._ours.answers[step].failed else NOTHING
        )

    def _serial_orders(self, transactions: Sequence[list[int]]) -> Iterator[Witness]:
        """The transactions one after the other, in each order that agrees with real time."""
        sent, ended = self._ours.sent, self._ours.ended
        for order in permutations(sorted(transactions, key=lambda steps: ended[steps[-1]])):
            if not any(ended[later[-1]] < sent[one[0]] for n, one in enumerate(order) for later in order[n + 1 :]):
                yield [self._cast(step, self._retries) for steps in order for step in steps]

    def _restarts(self, settled: Sequence[int]) -> Iterator[Witness]:
        """The steps as they were sent, but each that has waited may be sent only when its wait has ended."""
        ours = self._ours
        waiters = [step for step in self._as_sent if ours.waited(step)]
        for late in product((True, False), repeat=len(waiters)):
            moved = [step for step, is_late in zip(waiters, late, strict=True) if is_late or step in settled]
            moments = []
            for step in self._as_sent:
                woken = [self._cast(one, settled) for one in moved if ours.ended[one] == ours.sent[step]]
                own = [self._cast(step, settled)]
                if step in moved:  # its transaction has taken its snapshot all the same
                    own = [(None, Step(self._steps[step].session, NOTHING))]
                moments.append([[*own, *order] for order in permutations(woken)])
            for chosen in product(*moments):
                yield [one for moment in chosen for one in moment]

    def _may_demand_retry(self, step: int) -> bool:
        status = self._ours.answers[step].status
        if self.theirs.answers[step].status == status:
            return True
        if status == DEADLOCK:
            return Answer(DEADLOCK) in self.theirs.answers
        return self._scene.level == "serializable"


def _transactions(steps: Sequence[Step]) -> list[list[int]]:
    """The numbers of the steps of each transaction."""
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
