"""Decides the verdict for one *sample*, a logged statement that a rehearsal replays on the source and the cluster.

A query without side effects is run on both sides. A statement with side effects is only planned, or only parsed if even
planning is unsafe.

If a query's results differ and nothing explains that, the caller tries it again on matching snapshots, which contain
the same transactions on both sides. A difference that remains is reported only after ruling out the clock and ties in
the sort order.

In identifiers, `there` is the source's result and `here` is the cluster's.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from copy import deepcopy
from functools import partial
from typing import Final

from shardforge.migration.rehearsal import ties, trees
from shardforge.migration.rehearsal.answers import Answer, changed_columns, difference
from shardforge.migration.rehearsal.report import Outcome, Verdict
from shardforge.migration.rehearsal.sessions import IDENTITIES
from shardforge.migration.rehearsal.sides import TIMED_OUT, Relation, Side
from shardforge.migration.rehearsal.snapshots import Snapshots
from shardforge.migration.rehearsal.speed import Stopwatch, patience_seconds
from shardforge.migration.rehearsal.traits import Trait, Traits
from shardforge.migration.rehearsal.workload import Sample
from shardforge.sql.catalog.indexes import VECTOR_METHODS
from shardforge.sql.parse import Node, deparse_statement, parse
from shardforge.sql.types import oids

_SAME: Final = Outcome(Verdict.SAME)
_WRITES: Final = "25006"
_TYPE_SQLSTATES: Final = ("42P18", "42P08", "42725", "42883", "42804", "42846", "22P02", "22003", "22007")
_DATA_SQLSTATES: Final = ("21", "22", "P0")
_TRANSIENT_SQLSTATES: Final = ("40", "55P03")
_LOOKS: Final = {
    oids.INT4: r"-?\d{1,9}",
    oids.INT8: r"-?\d{1,18}",
    oids.NUMERIC: r"-?\d+(\.\d+)?(e[-+]?\d+)?",
    oids.BOOL: r"[tf]",
    oids.DATE: r"\d{4}-\d\d-\d\d",
    oids.TIMESTAMP: r"\d{4}-\d\d-\d\d [\d:.]+",
    oids.TIMESTAMPTZ: r"\d{4}-\d\d-\d\d [\d:.]+[-+][\d:]+",
    oids.INTERVAL: r"-?\d+ days?( [\d:.]+)?|\d+:\d\d:[\d.]+",
    oids.UUID: r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}",
}
_LOCALE: Final = frozenset({"datcollate", "datctype", "encoding", "pg_encoding_to_char"})
_CATALOGS: Final = ("pg_catalog.", "information_schema.")
_DISTANCE: Final = re.compile(r"<[-=#+~%]>")


class Trial:
    """The evaluation of one sample."""

    def __init__(self, sample: Sample, source: Side, cluster: Side, traits: Traits, stopwatch: Stopwatch) -> None:
        self._sample, self._source, self._cluster = sample, source, cluster
        self._traits, self._stopwatch = traits, stopwatch
        self._tree = parse(sample.text)[0].node
        self._select: Node = self._tree.get("SelectStmt", {})
        self._outputs: list[Node] = [target["ResTarget"]["val"] for target in self._select.get("targetList", ())]

    def run(self, snapshots: Snapshots | None) -> Outcome | None:
        """Return the verdict, or None if matching snapshots are needed to decide it."""
        [kind] = self._tree
        traits = self._traits.of(self._tree)
        if not self._sample.user or (kind == "VariableSetStmt" and self._tree[kind]["name"].lower() in IDENTITIES):
            # Running it would check the privileges of the rehearsing user, not the logged one.
            return self._unrun(Side.parse, Verdict.PARSED)
        if kind in ("VariableShowStmt", "VariableSetStmt"):
            return self._query(snapshots)
        if (not self._select and kind not in trees.CHANGES) or trees.find(self._tree, "intoClause"):
            return self._unrun(Side.parse, Verdict.PARSED)
        if trees.find(self._tree, "ParamRef") and not self._sample.parameters:
            parsed = self._unrun(Side.parse, Verdict.PARSED)
            return parsed if parsed.verdict is Verdict.FAILS else _not_compared("the log lacks the parameters")
        if Trait.HIDDEN_EFFECT in traits or trees.find(self._tree, "CurrentOfExpr"):
            return self._unrun(Side.parse, Verdict.PARSED)
        if Trait.EFFECT in traits or any(trees.CHANGES & part.keys() for part in trees.parts(self._tree)):
            return self._unrun(Side.plan, Verdict.PLANNED)
        if trees.find(self._tree, "lockingClause"):
            if (planned := self._unrun(Side.plan, Verdict.PLANNED)).verdict is Verdict.FAILS:
                return planned
            for part in trees.parts(self._tree):
                part.pop("lockingClause", None)
            self._sample = self._sample._replace(text=deparse_statement(self._tree))
        return self._query(snapshots)

    def _at_source(self, step: Callable[[Side, Sample], Answer]) -> Answer:
        """Return the source's result.

        If it succeeds only with guessed parameter types, the sample keeps those types.
        """
        first = step(self._source, self._sample)
        for types in _type_guesses(self._sample) if first.sqlstate in _TYPE_SQLSTATES else ():
            typed = self._sample._replace(types=types)
            if not (answer := step(self._source, typed)).sqlstate:
                self._sample = typed
                return answer
        return first

    def _unrun(self, step: Callable[[Side, Sample], Answer], verdict: Verdict) -> Outcome:
        if (there := self._at_source(step)).sqlstate:
            return _source_failed(there)
        if (here := step(self._cluster, self._sample)).sqlstate:
            return _failed(here)
        return self._stopwatch.compare_plans(there, here) or Outcome(verdict)

    def _query(self, snapshots: Snapshots | None) -> Outcome | None:
        there = self._at_source(Side.run)
        if there.sqlstate:
            return self._unrun(Side.plan, Verdict.PLANNED) if there.sqlstate == _WRITES else _source_failed(there)
        here = self._cluster.run(self._sample, patience_seconds=patience_seconds(there))
        if here.sqlstate == TIMED_OUT:
            outcome = _not_compared("the cluster was busy")
        elif here.sqlstate and not here.sqlstate.startswith((*_DATA_SQLSTATES, *_TRANSIENT_SQLSTATES, _WRITES)):
            return _failed(here)
        elif not (here.sqlstate or there.is_whole or here.is_whole):
            outcome = _not_compared("the result is too large")
        elif not here.sqlstate and not self._difference(there, here):
            outcome = _SAME
        elif excuse := self._benign_reason(there, relations := self._source.relations(self._sample)):
            outcome = _not_compared(excuse)
        elif snapshots is None:
            return None
        else:
            outcome = _failed(here) if here.sqlstate else self._rule_out_ties(there, here)
            if outcome.verdict < Verdict.SLOWER:
                return _on_equal_rows(outcome, relations, snapshots)
        return self._stopwatch.of_query(self._sample, there, here) or outcome

    def _varies(self, value: Node) -> bool:
        """Whether an output column depends on the clock, randomness or the server. Subqueries are still compared."""
        varying = Trait.CLOCK | Trait.CHANCE | Trait.SERVER
        return bool(self._traits.of(value) & varying) and not trees.find(value, "fromClause")

    def _difference(self, there: Answer, here: Answer, again: Answer | None = None) -> str:
        """Describe how the two results differ, ignoring the columns that are expected to vary.

        `again` is a second result from the source on the same snapshot. Columns that changed in it depend on the clock.
        """
        ignored = set() if again is None else changed_columns(there, again)
        stars = [at for at, value in enumerate(self._outputs) if trees.find(value, "A_Star", without="args")]
        spread = len(there.columns) - len(self._outputs)
        for at, value in enumerate(self._outputs):
            if self._varies(value):
                ignored.add(at + spread if stars and at > stars[0] else at)
        return difference(there, here, ordered=ties.is_ordered(self._select), ignored=ignored)

    def _benign_reason(self, there: Answer, relations: list[Relation]) -> str:
        """Return a reason why the results can differ even if the copy is correct, or "" if there is none."""
        if there.columns and {name for name, _ in there.columns} <= _LOCALE and "whereClause" in self._select:
            return ""
        stable = [value for value in self._outputs if not self._varies(value)]
        traits = self._traits.of(self._select | {"targetList": stable} if self._select else self._tree)
        if Trait.SERVER in traits or any(one.name.startswith(_CATALOGS) for one in relations):
            return "the result describes the server"
        keys = [key["SortBy"]["node"] for key in self._select.get("sortClause", ())]
        aliases = {target["ResTarget"].get("name") for target in self._select.get("targetList", ())}
        by_output = any("A_Const" in key or aliases & set(trees.find(key.get("ColumnRef"), "sval")) for key in keys)
        if Trait.CHANCE in (self._traits.of(self._tree) if by_output else traits):
            return "the result is random"
        if any(one.kind == "S" for one in relations):
            return "sequences are set only at the cutover"
        if any(one.method in VECTOR_METHODS for one in relations) and _DISTANCE.search(self._sample.text):
            return "a vector index returns approximate results"
        return ""

    def _rule_out_ties(self, there: Answer, here: Answer) -> Outcome:
        """Decide the verdict for two results that differ on the same data, ruling out the clock and ties."""
        rerun = self._source.run(self._sample)
        if rerun.sqlstate or len(rerun.rows) != len(there.rows):
            return _not_compared("the result depends on the clock")
        if not (found := self._difference(there, here, rerun)):
            return _SAME
        old, keys = self._without_ties(self._source)
        if keys and there.heading == here.heading:
            first = self._source.run(old)
            second = self._cluster.run(self._without_ties(self._cluster)[0], patience_seconds=patience_seconds(first))
            rerun = self._source.run(old)
            if failure := first.message or second.message or rerun.message:
                return _not_compared(f"its ties could not be broken: {failure}")
            if keys > 1 or self._has_ties(there, here, first):
                found = self._difference(first, second, rerun)
        if found and Trait.HIDDEN_TIES in self._traits.of(self._tree):
            return _not_compared(f"a function may break ties arbitrarily: {found}")
        return Outcome(Verdict.DIFFERS, found) if found else _SAME

    def _has_ties(self, there: Answer, here: Answer, forwards: Answer) -> bool:
        """Whether the single added sort key affects the result.

        If it does not, the original query's results are used, because the rewritten query may have a different plan.
        """
        if "sortClause" not in self._select or "limitOffset" in self._select:
            return True
        backwards = self._source.run(self._without_ties(self._source, backwards=True)[0])
        return len(there.rows) == len(here.rows) and not there.rows == forwards.rows == backwards.rows

    def _without_ties(self, side: Side, *, backwards: bool = False) -> tuple[Sample, int]:
        tree = deepcopy(self._tree)
        ties.inline_views(tree, partial(side.view, self._sample))
        keys = ties.break_ties(tree, backwards=backwards, varies=self._varies)
        return self._sample._replace(text=deparse_statement(tree)), keys


def _type_guesses(sample: Sample) -> Iterator[tuple[int, ...]]:
    """Yield guesses at the parameter types that the driver declared. Type 0 lets the server infer the type."""
    guessed = [
        next((oid for oid, look in _LOOKS.items() if re.fullmatch(look, value or "")), 0) for value in sample.parameters
    ]
    if any(guessed):
        yield tuple(guessed)
    if not all(guessed):
        yield tuple(oid or oids.TEXT for oid in guessed)


def _on_equal_rows(outcome: Outcome, relations: list[Relation], snapshots: Snapshots) -> Outcome:
    """Return the final outcome of a difference, after checking that the query's tables have equal rows on both sides.

    During a migration, some tables are not replicated until the cutover, so a query on unequal tables counts as not
    compared. If no migration is in progress, the difference is reported, with a note that names those tables.
    """
    tables = [one.name for one in relations if one.kind in "rm" and not one.name.startswith(_CATALOGS)]
    unequal = ", ".join(table for table in tables if not snapshots.is_equal(table))
    if not unequal:
        return outcome
    if snapshots.is_moving:
        return _not_compared(f"it reads rows that are not replicated: {unequal}")
    return outcome._replace(detail=f"{outcome.detail} The rows of {unequal} could not be verified as equal.")


def _not_compared(reason: str) -> Outcome:
    return Outcome(Verdict.NOT_COMPARED, reason)


def _source_failed(there: Answer) -> Outcome:
    reason = "it takes too long on the source" if there.sqlstate == TIMED_OUT else "the source rejects it"
    return Outcome(Verdict.NOT_COMPARED, f"{reason}: {there.message}", there.sqlstate)


def _failed(here: Answer) -> Outcome:
    if here.sqlstate.startswith(_TRANSIENT_SQLSTATES):
        return _not_compared(f"the cluster was busy: {here.message}")
    return Outcome(Verdict.FAILS, here.message, here.sqlstate)
