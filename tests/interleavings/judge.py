"""The judge of an outcome. It knows no scene, and computes no row: PostgreSQL must give each one that it accepts.

An outcome that is not PostgreSQL's needs a witness. That is a serial order, or it follows from these rules of
docs/reference/transactions.md:

- A statement that has waited may begin again. At the higher levels it keeps its snapshot, unless it waited for a table.
- A key that exists is refused at once, unless an open transaction has removed it.
- A foreign key accepts a parent that was committed after the snapshot.
- FOR KEY SHARE gets 40001 only if a key has changed, however the row was locked.
- For NOWAIT and SKIP LOCKED, a row that is locked and has changed since the snapshot counts as locked.
- At the higher levels, a transaction may get 40001 after another one has committed a change, and 40P01 while another
  one waits. At READ COMMITTED, PostgreSQL must have that error too.
- SERIALIZABLE reads as REPEATABLE READ does, and the transactions that commit have a serial order.

Transactions that do not commit are judged too. A serial order excuses neither a missing wait nor a wrong snapshot.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from functools import cached_property
from itertools import permutations
from typing import NamedTuple

from tests.interleavings.playing import Answer, Outcome
from tests.interleavings.reference import Recorded
from tests.interleavings.scenes import CONTROL, Scene, Step
from tests.interleavings.witnesses import History, Witness

CONFLICT, DEADLOCK, NO_PARENT = Answer("40001"), Answer("40P01"), Answer("23503")
KEY_EXISTS = (Answer("23505"), Answer("23P01"), Answer("INSERT 0 0"))
CHANGES = ("INSERT", "UPDATE", "DELETE", "MERGE", "COPY")
DDL = ("CREATE", "ALTER", "DROP", "TRUNCATE")


class Verdict(NamedTuple):
    accepted: bool
    reason: str
    step: int | None = None
    """The step at which a fault shows."""


class Judge:
    """The judge of one outcome of a scene."""

    def __init__(self, scene: Scene, ours: Outcome, reference: Recorded) -> None:
        self._scene, self._steps, self._ours, self._reference = scene, scene.steps, ours, reference
        self.theirs = reference.outcome(scene.schema, scene.level, self._steps)
        self._history = History(self._steps, ours)
        self._retries = [step for step in self._history.as_ended if ours.answers[step] in (CONFLICT, DEADLOCK)]

    def verdict(self) -> Verdict:
        ours, theirs = self._ours, self.theirs
        first = next((step for step in self._history.as_ended if ours.answers[step] != theirs.answers[step]), None)
        if ours.tables != theirs.tables and not self._constraints_hold():
            return Verdict(False, "a constraint is broken", first)
        if (step := self._missing_wait()) is not None:
            return Verdict(False, "a statement does not wait", step)
        if first is None and ours.tables == theirs.tables:
            return Verdict(True, "as in PostgreSQL")
        for step in self._retries:
            if not self._may_demand_retry(step):
                return Verdict(False, f"a {ours.answers[step]} that PostgreSQL lacks", step)
        if first is not None and self._has_wrong_snapshot(first):
            return Verdict(False, "a query has the wrong snapshot", first)
        if reason := self._explanation(first):
            return Verdict(True, reason)
        return Verdict(False, "nothing explains the answers and rows", first)

    def _explanation(self, first: int | None) -> str | None:
        if self._follows_from_restarts(self._retries):
            return "a transaction must be retried" if self._retries else "a statement has begun again"
        settled = [*self._retries, *self._refused_keys]
        if self._refused_keys and self._follows_from_restarts(settled):
            return "a key that exists is refused at once"
        if self._is_serial(self._history.transactions, settled):
            return "a serial order"
        if first is None:
            return None
        theirs = self.theirs.answers[first]
        if theirs == NO_PARENT and self._follows_from_new_snapshots(settled):
            return "a foreign key accepts a parent that is newer than the snapshot"
        if theirs == CONFLICT and self._has_met_a_lock(first) and self._follows_from_restarts([*settled, first]):
            return "a row that is locked and has changed counts as locked"
        if theirs == CONFLICT and self._has_shared_a_staying_key(first, settled):
            return "FOR UPDATE is no change of a key"
        return None

    # ---- witnesses -------------------------------------------------------------------------------

    def _play(self, witness: Witness, level: str = "committed") -> Outcome:
        return self._reference.outcome(self._scene.schema, level, [step for _, step in witness])

    def _answers_alike(self, witness: Witness, found: Outcome) -> bool:
        return all(
            step is None or self._ours.answers[step] == answer
            for (step, _), answer in zip(witness, found.answers, strict=True)
        )

    def _is_proven(self, witnesses: Iterable[Witness], level: str = "committed") -> bool:
        played = ((witness, self._play(witness, level)) for witness in witnesses)
        return any(self._answers_alike(one, found) and found.tables == self._ours.tables for one, found in played)

    def _is_serial(self, transactions: list[list[int]], settled: Collection[int]) -> bool:
        return self._is_proven(self._history.serial_orders(transactions, settled))

    def _follows_from_restarts(self, settled: Collection[int]) -> bool:
        history, level = self._history, self._scene.level
        witnesses = list(history.restarts(settled, keep_snapshots=level != "committed"))
        if any(step.sql.startswith((*DDL, "LOCK")) for step in self._steps):
            witnesses += history.restarts(settled, keep_snapshots=False)
        return self._is_proven(witnesses, level) or (
            level == "serializable"
            and self._is_serial(history.committed, settled)
            and self._is_proven(witnesses, "repeatable")
        )

    def _constraints_hold(self) -> bool:
        """Whether PostgreSQL takes the rows. No witness breaks a constraint either, also none that a scene adds."""
        found = self._play([(None, Step("A", self._scene.schema.refill(self._ours.tables)))])
        return not found.answers[0].failed

    # ---- rules -----------------------------------------------------------------------------------

    @cached_property
    def _refused_keys(self) -> list[int]:
        """The steps that have met a key which exists, whether the other transactions commit or not."""
        found: list[int] = []
        for step in self._history.as_ended:
            if self._ours.answers[step] in KEY_EXISTS:
                ends = [self._history.after_others(step, end, found + self._retries) for end in ("ROLLBACK", "COMMIT")]
                if all(self._answers_alike(witness, self._play(witness)) for witness in ends):
                    found.append(step)
        return found

    def _missing_wait(self) -> int | None:
        """The first step that waits in PostgreSQL, if it has no right to go on here. Later waits depend on races."""
        ours, theirs = self._ours, self.theirs
        for step in range(len(self._steps)):
            if ours.waited(step) or step in self._retries:
                return None
            if theirs.waited(step):
                return None if step in self._refused_keys else step
            if ours.answers[step] != theirs.answers[step]:
                return None
        return None

    def _has_wrong_snapshot(self, first: int) -> bool:
        """Whether the first answer that differs is that of a plain query, before which nobody has waited."""
        both = (self._ours, self.theirs)
        waited = any(one.waited(step) for one in both for step in range(first + 1))
        return _only_reads(self._steps[first].sql) and not waited and not any(one.answers[first].failed for one in both)

    def _follows_from_new_snapshots(self, settled: Collection[int]) -> bool:
        """Whether PostgreSQL gives the same outcome at READ COMMITTED."""
        return self._is_proven(self._history.restarts(settled, keep_snapshots=False)) and (
            self._scene.level != "serializable" or self._is_serial(self._history.committed, settled)
        )

    def _has_met_a_lock(self, step: int) -> bool:
        """Whether a step that never waits has its answer of READ COMMITTED, and has it only by the others' locks."""
        if not self._steps[step].sql.endswith(("NOWAIT", "SKIP LOCKED")):
            return False
        beside: Witness = [(one if one == step else None, self._steps[one]) for one in self._history.as_sent]
        alone = self._history.after_others(step, "ROLLBACK", self._retries)
        if not self._answers_alike(beside, self._play(beside)) or self._answers_alike(alone, self._play(alone)):
            return False
        (session, sql), rows = self._steps[step], self._ours.answers[step].rows
        # The rows that it did get must be unchanged, so PostgreSQL locks just those at the scene's level.
        narrowed = Step(session, re.sub(r"ORDER BY (\w+)", rf"WHERE \1 IN ({rows}) \g<0>", sql))
        beside = [(one, narrowed if one == step else played) for one, played in beside]
        return not rows or self._answers_alike(beside, self._play(beside, self._scene.level))

    def _has_shared_a_staying_key(self, step: int, settled: Collection[int]) -> bool:
        """Whether PostgreSQL agrees with a FOR KEY SHARE, and with all else, once nobody locks FOR UPDATE."""
        weakened = (
            [(one, Step(session, sql.replace(" FOR UPDATE", " FOR NO KEY UPDATE"))) for one, (session, sql) in witness]
            for witness in self._history.restarts(settled, keep_snapshots=True)
        )
        return self._steps[step].sql.endswith("FOR KEY SHARE") and self._is_proven(weakened, self._scene.level)

    def _may_demand_retry(self, step: int) -> bool:
        ours, error = self._ours, self._ours.answers[step]
        if self.theirs.answers[step] == error:
            return True
        if self._scene.level == "committed":
            return error == DEADLOCK and self._has_only_real_deadlocks
        if error == DEADLOCK:
            others = [one for one in self._history.as_sent if one != step]
            return any(ours.sent[one] <= ours.ended[step] <= ours.ended[one] for one in others)
        return self._has_met_a_commit(step)

    @cached_property
    def _has_only_real_deadlocks(self) -> bool:
        """The outcome does not tell in which order the victims of one moment fell, so each order is tried."""
        answers, ended = self._ours.answers, self._ours.ended
        return any(
            all(answers[one] != DEADLOCK or self._postgres_deadlocks(one, order[:at]) for at, one in enumerate(order))
            for order in map(list, permutations(self._retries))
            if order == sorted(order, key=ended.__getitem__)
        )

    def _postgres_deadlocks(self, step: int, earlier: list[int]) -> bool:
        """Whether PostgreSQL has this deadlock too, after our earlier victims and under the other rules.

        Its victim may be another one.
        """
        if self.theirs.answers.count(DEADLOCK) > len(earlier):
            return True
        # A key that was refused after the deadlock may have been waited for in its cycle.
        refused = [one for one in self._refused_keys if self._ours.ended[one] < self._ours.ended[step]]
        witnesses = self._history.restarts(earlier + refused, keep_snapshots=False)
        return any(DEADLOCK in self._play(witness).answers for witness in witnesses)

    def _has_met_a_commit(self, step: int) -> bool:
        """Whether a change was committed between a transaction's first statement and a step. Readers mind only DDL."""
        ours, own = self._ours, self._history.transaction_of(step)
        statements = [one for one in own if one <= step and self._steps[one].sql not in CONTROL.values()]
        minded = DDL if all(_only_reads(self._steps[one].sql) for one in statements) else DDL + CHANGES
        return bool(statements) and any(
            ours.answers[one].status.startswith(minded)
            and not ours.answers[one].status.endswith(" 0")
            and not _only_reads(self._steps[one].sql)
            for other in self._history.committed
            if ours.sent[statements[0]] <= ours.ended[other[-1]] <= ours.ended[step]
            for one in other
        )


def _only_reads(sql: str) -> bool:
    return " TO STDOUT" in sql or (sql.startswith("SELECT") and " FOR " not in sql)
