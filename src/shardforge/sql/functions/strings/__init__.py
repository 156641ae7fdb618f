"""Functions of text and bytea: searching, LIKE, formatting, encodings and normalization.

They compare texts by code point. Where a collation decides, the binder substitutes the sort keys of
`types.collation`. Regular expressions are in `functions.regex`.
"""
