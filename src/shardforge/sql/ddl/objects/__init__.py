"""Resolves the names in the commands that apply to every kind of object."""
