"""Functions and operators of json, jsonb and jsonpath.

Operators of json return slices of the text as it was typed (`access`). Operators of jsonb work on its tree, and a
change builds a new tree (`binary`, `binary_change`). The `jsonpath` modules evaluate paths over that tree.
"""
