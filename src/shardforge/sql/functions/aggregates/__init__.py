"""Aggregate functions and window functions.

An aggregate consists of an initial state, a transition step for each row and a final function. `plain.aggregate` looks
one up by name and argument types, and `@implements_aggregate` registers one. A window function computes the values for
a whole partition (`window`). The executor handles grouping, sorting and frames.
"""
