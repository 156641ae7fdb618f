"""Functions and operators of json, jsonb and jsonpath.

json operators return slices of the original text (`access`). jsonb operators work on a parsed tree, and a modification
builds a new tree (`binary`, `binary_change`). The `jsonpath` modules evaluate paths over that tree.
"""
