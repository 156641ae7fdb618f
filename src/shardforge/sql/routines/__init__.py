"""Runs functions, procedures, DO blocks and trigger functions written in PL/pgSQL, SQL and Python.

A session's entry point is `calls.Routines`, and a running body accesses its session through `host.Host`. `scanner`,
`reader` and `parser` turn PL/pgSQL into the tree defined in `syntax`, `program` compiles that tree to Python, and
`fragments` binds the embedded SQL. `sql_bodies` runs SQL functions, and `python` runs Python functions in one process
per session.

Invariants:
- A body is compiled at its first call, and the SQL inside PL/pgSQL is bound when it is first reached.
- The sessions of a node share compiled bodies, and use one only with the catalog that it was compiled for.
- The variables of a call live in its `frame.Frame`, never in the compiled body.
"""

CALLS_MAY_YIELD = True  # the code it calls can be preempted, since any expression can yield
