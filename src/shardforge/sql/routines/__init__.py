"""This package runs functions, procedures, DO blocks and trigger functions in PL/pgSQL, SQL and Python.

A session's entry point is `calls.Routines`; a running body reaches its session through `host.Host`. `scanner`, `reader`
and `parser` turn PL/pgSQL into the tree of `syntax`, `program` turns that tree into Python, and `fragments` binds the
SQL inside it. `sql_bodies` runs functions in SQL, and `python` runs those in Python, in a process for each session.

Invariants:
- A body is compiled at its first call, and the SQL inside PL/pgSQL is bound when it is first reached.
- The sessions of a node share compiled bodies, and use one only with the catalog that it was compiled for.
- The variables of a call live in its `frame.Frame`, never in the compiled body.
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: any expression may yield
