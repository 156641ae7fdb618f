"""Generates Python functions for frequently repeated work: single-row changes and PL/pgSQL bodies.

`source` collects the lines of a function and compiles them. `expressions` translates SQL expressions to Python.

Invariants:
- Generated source contains only the generators' own tokens and numbers. User-supplied names and values are passed in as
  objects.
- The source of each function is short, because Python's compiler blocks the event loop.
"""
