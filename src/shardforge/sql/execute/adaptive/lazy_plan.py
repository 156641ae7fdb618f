"""Compiles a fallback plan lazily, when an execution first switches to it. Most fallback plans never run."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from shardforge.sql.execute.context import Run
from shardforge.sql.execute.cursors import Cursor
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.plan import nodes

_SELF_CONTAINED: Final = (
    nodes.TableScan,
    nodes.Project,
    nodes.Filter,
    nodes.Sort,
    nodes.TieSort,
    nodes.Distinct,
    nodes.Race,
    nodes.Branch,
    nodes.Lead,
    nodes.IndexJoin,
    nodes.HashJoin,
)


def can_compile_lazily(plan: nodes.Node) -> bool:
    """Whether a plan can be compiled lazily, because the operators above it need to know only its columns.

    They need the compiled operators if the plan caches rows that an enclosing WITH must reset, or scans a catalog table
    into which a join pushes its keys.
    """
    return all(isinstance(node, _SELF_CONTAINED) for node in nodes.all_below(plan))


class LazyPlan(Operator):
    """A lazily compiled plan, for which `can_compile_lazily` must be true.

    The primary plan has the same expressions, so it already reports their side effects. Compilation reads only the plan
    nodes. If two sessions compile concurrently, either result is valid.
    """

    def __init__(self, plan: nodes.Node, compile_plan: Callable[[nodes.Node], Operator]) -> None:
        super().__init__(plan.columns)
        self._plan = plan
        self._compile = compile_plan
        self._compiled: Operator | None = None

    def open(self, run: Run) -> Cursor:
        if self._compiled is None:
            self._compiled = self._compile(self._plan)
        assert self._compiled.columns == self.columns, "an operator has the columns of its node"
        return self._compiled.open(run)
