"""A plan in reserve, which is compiled when the first execution changes to it. Most never run."""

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


def may_compile_late(plan: nodes.Node) -> bool:
    """Whether the operators above a plan need to know only its columns.

    They need more where it keeps rows that a WITH has to reset, or reads a catalog table that a join narrows.
    """
    return all(isinstance(node, _SELF_CONTAINED) for node in nodes.all_below(plan))


class Reserve(Operator):
    """The rows of a plan that `may_compile_late`.

    The plan that it stands in for has the same expressions, so that one tells of their side effects. Compiling reads
    nothing but the nodes. If two sessions do it at once, either result serves.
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
