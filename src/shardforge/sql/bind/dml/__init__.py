"""The binding of INSERT, UPDATE, DELETE and MERGE."""
