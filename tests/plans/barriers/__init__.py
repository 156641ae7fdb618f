"""Random statements of a restricted role, over hidden rows that raise an error or a notice when read: see `search`."""
