"""How a node gets its identity, joins a cluster and stays known to it."""
