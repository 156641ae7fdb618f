"""Chooses the join order and the method of each join.

`search.plan_join` is the entry point. `graph` flattens a join tree into inputs and conditions, `search` extends the
best plans so far by one input at a time, and `methods` builds and costs each such step.

Invariants: an outer, semi or anti join comes after the inputs that its conditions reference, and is otherwise free to
move. A join with a volatile part keeps its position.
"""
