"""The search for cliffs: queries that read a whole table here, where PostgreSQL reads a few rows. See `search`."""
