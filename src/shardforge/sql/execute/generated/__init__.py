"""This package writes Python functions for work that is repeated often: changes of one row, and bodies in PL/pgSQL.

`source` collects the lines of a function and compiles them. `expressions` writes SQL's expressions as Python's.

Invariants:
- The source has only the generators' own words and numbers. Names and values of users are passed in as objects.
- The source of a function is short, because Python's compiler does not yield.
"""
