"""Real drivers, frameworks and tools against a real node."""
