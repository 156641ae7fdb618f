"""Aggregate functions and window functions.

An aggregate is an initial state, a step for each row and a final function. `plain.aggregate` finds it by name and
argument types, and `@implements_aggregate` registers one. A window function computes the values of a whole partition
(`window`). Grouping, sorting and frames are the executor's work.
"""
