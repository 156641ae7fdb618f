"""This package carries out DROP, and follows the dependencies between objects.

`statements` is the entry point. `dependencies` finds the objects that depend on the dropped ones, with the help of
`reverse_index`, and `plan` holds what is to be removed and the messages about it. `if_exists` handles names that cannot
exist.

Invariant: a dependent object is dropped with the object that it needs, or the statement fails.
"""
