"""Full-text search: building, matching and ranking tsvectors and tsqueries.

`parser` splits a text into tokens, and `words` turns them into lexemes with the `dictionaries` of a configuration.
Stored lexemes depend on the stemmer, so its version is pinned. The two types themselves are in `types.textsearch`.
"""
