"""Arithmetic, mathematics and formatting of integers, floats, numeric and money.

Python's numbers do not overflow where PostgreSQL's do, so these functions check ranges and raise PostgreSQL's errors.
A numeric result has PostgreSQL's scale. Arithmetic on thousands of digits yields between steps (`numeric_steps`).
"""
