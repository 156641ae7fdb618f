"""Describes a plan for EXPLAIN.

lines           formats the nodes
expressions     formats their expressions
row_estimates   estimates their rows for the statement's values
"""

from shardforge.sql.plan.explain.lines import HINT, Audience, explain_lines

__all__ = ["HINT", "Audience", "explain_lines"]
