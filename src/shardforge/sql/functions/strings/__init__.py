"""Functions of text and bytea: searching, LIKE, formatting, encodings and normalization.

They compare texts by code point. Where a collation decides, the binder substitutes the ICU sort keys that `collators`
computes. Regular expressions are in `functions.regex`.
"""
