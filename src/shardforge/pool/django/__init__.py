"""A Django database backend. Django imports `base` if the ENGINE setting names this package."""
