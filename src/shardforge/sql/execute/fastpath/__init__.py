"""Runs statements that touch one or a few rows synchronously, which saves a task and usually a snapshot.

An `Executable` determines at compile time whether its plan has such a fast path.

    short_query      drives the cursors of a query that reads few rows
    onerow           modifies one row without operators, using `row_functions` and one of the `row_stores`
    shortcuts        lists all shortcuts for modifying rows, each with the table `features` that it supports

A fast path *declines* a statement that it cannot finish in one step. The statement then runs on the general path.

Invariants:
- A fast path returns the same result as the general path.
- A fast path that declines or raises an error has written nothing. The transaction keeps any lock that it took.
- A plan that is compiled under `shardforge.fast_paths_off` has no fast path, and uses no shortcut.
"""
