"""Implements DROP and the tracking of dependencies between objects.

`statements` is the entry point. `dependencies` finds the objects that depend on the dropped ones, using
`reverse_index`. `plan` holds the objects to remove and reports them to the client. `if_exists` handles DROP of objects
that cannot exist, such as foreign tables.

Invariant: a dependent object is dropped together with the object that it depends on, or the statement fails.
"""
