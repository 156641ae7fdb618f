"""This package chooses the order of joins and the method of each.

`search.plan_join` is the entry point. `graph` takes a tree of joins apart into inputs and conditions, `search` adds
one input at a time to the best plans so far, and `methods` makes and costs each such step.

Invariants: an outer, semi or anti join comes after the inputs that its conditions name, and nothing else binds it. A
join with a volatile part keeps its place.
"""
