"""Arithmetic, mathematical functions and formatting for integers, floats, numeric and money.

Python's numbers do not overflow where PostgreSQL's do, so these functions check ranges and raise PostgreSQL's errors. A
numeric result has the same scale as in PostgreSQL. Arithmetic on thousands of digits yields to other tasks between
steps (`numeric_steps`).
"""
