"""Defines the operators that choose among alternative plans at run time.

They are needed because one plan serves all values of its parameters. The compiler builds them from the nodes `Race`,
`Choice`, `Branch` and `Parameter`, and from an `IndexJoin` that has a hash join as its fallback.
docs/internals/planner.md gives the rationale, and bounds the work that they can waste.

Invariant: every alternative returns the same rows, in the order that the plan promises.
"""
