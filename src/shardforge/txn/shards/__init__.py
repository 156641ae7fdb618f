"""The map of shards, and how transactions go on while it changes."""
