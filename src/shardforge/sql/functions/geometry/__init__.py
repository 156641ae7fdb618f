"""Functions and operators of point, line, lseg, box, path, polygon and circle.

They build on `primitives`, and most compare coordinates with a small tolerance, as PostgreSQL does.
"""
