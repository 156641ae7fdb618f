"""Functions of geometric types."""
