"""The transfer of a replica's state to another node."""
