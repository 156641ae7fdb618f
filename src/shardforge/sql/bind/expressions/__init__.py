"""The binding of expressions."""
