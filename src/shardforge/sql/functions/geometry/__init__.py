"""Functions and operators of point, line, lseg, box, path, polygon and circle.

They build on `primitives`, and most compare coordinates with a small tolerance, as PostgreSQL does. `extents` gives
indexes the horizontal range of a shape, widened by that tolerance.
"""
