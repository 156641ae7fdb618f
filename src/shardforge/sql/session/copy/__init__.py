"""COPY in both directions, and its formats."""
