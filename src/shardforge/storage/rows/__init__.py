"""Rows and their versions as bytes and as columns."""
