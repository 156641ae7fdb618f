"""Functions that ask the session or the catalog."""
