"""Statements about one row or a few, which run without operators."""
