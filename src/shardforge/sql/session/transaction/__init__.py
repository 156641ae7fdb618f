"""A session's transaction: its snapshot, savepoints, table locks and commit."""
