"""Counts the activity of a node and its statements. `adapters/` exports the counts as metrics and traces."""
