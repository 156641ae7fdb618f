"""PostgreSQL's functions, operators, aggregates and window functions, implemented in Python.

A module registers a function with `@implements`, under PostgreSQL's internal name. The binder resolves a call to a
pg_proc row, and `registry.implementation` finds the Python function for that row. The first look-up imports every
module here, so a new module needs no entry in any list.

Functions take and return Python values, with None for NULL. A strict function never gets None. A function reaches the
clock, the settings, the session and the catalog through its `EvalContext`.

PURE, and so is every module of the package.
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: any expression may yield
