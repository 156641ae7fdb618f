"""This package counts what a node and its statements do. `adapters/` exports the counts as metrics and traces."""
