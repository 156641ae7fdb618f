"""Calls between nodes, and between the processes that run on them."""
