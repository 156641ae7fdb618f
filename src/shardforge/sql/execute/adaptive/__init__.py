"""The operators that choose among plans while they run, because one plan serves all values of its parameters.

The compiler makes them of `Race`, `Choice`, `Branch`, `Parameter`, and an `IndexJoin` with a hash join behind it.
docs/internals/planner.md gives the reasons and the bounds of their losses.

Invariant: whichever way an execution takes, it gives the same rows, and in the order that was promised.
"""
