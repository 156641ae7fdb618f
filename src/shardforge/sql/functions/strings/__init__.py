"""Functions of text and bytea: searching, LIKE, formatting, encodings and normalization.

They compare text by code point. Where a collation applies, the binder substitutes the sort keys of `types.collation`.
Regular expressions are in `functions.regex`.
"""
