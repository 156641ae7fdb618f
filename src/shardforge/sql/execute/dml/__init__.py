"""The operators that change rows, and their triggers."""
