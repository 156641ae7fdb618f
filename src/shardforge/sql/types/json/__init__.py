"""The types json, jsonb and jsonpath.

A json value is validated and keeps its input text verbatim. A jsonb value is a canonical tree that is never modified in
place. `codecs` declares both to the registry, and `jsonpath` parses paths. Their functions are in `functions.json`.
"""
