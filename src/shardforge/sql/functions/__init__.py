"""PostgreSQL's functions, operators, aggregates and window functions, implemented in Python.

A module registers a function with `@implements`, under PostgreSQL's internal name. The binder resolves a call to a
pg_proc row, and `registry.implementation` finds the Python function for that row. The first lookup imports every module
in this package, so a new module does not have to be listed anywhere.

Functions take and return Python values, with None for NULL. A strict function is never called with None. A function
accesses the clock, the settings, the session and the catalog through its `EvalContext`.

A function that runs for long must not block the event loop. It calls `yield_point`, iterates with `each`, or processes
long text in slices with `sliced`.

PURE, and so is every module of the package.
"""

CALLS_MAY_YIELD = True  # callees may be preempted: any expression can yield
