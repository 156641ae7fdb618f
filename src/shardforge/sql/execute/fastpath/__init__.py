"""This package runs statements about one row or a few in one step, which saves a task and mostly a snapshot.

An `Executable` finds out when it is compiled whether its plan has such a fast path.

    short_query      steps the cursors of a query for few rows
    onerow           changes one row without operators, with `row_functions`, in one of the `row_stores`
    shortcuts        lists all shortcuts for changing rows, each with the `features` of tables that it supports

Invariants:
- A fast path gives the same result as the ordinary way, which the statement takes whenever the fast path declines.
- A fast path that declines or raises has written nothing. A lock that it took stays with the transaction.
- A plan that is compiled under `shardforge.fast_paths_off` has no fast path, and takes no shortcut.
"""
