"""Random queries over random indexes and skewed data. No plan may change their answers: see `compare`.

`cliffs` compares the work of plans, and `barriers` searches for expressions that see hidden rows.
"""
