"""Operator classes, which connect a type's values and operators to index keys (docs/internals/operator-classes.md).

`base` defines the interface, and `queries` the key queries that a class makes of a condition. `registry` selects the
class of an index column. The other modules implement the built-in classes.
"""
