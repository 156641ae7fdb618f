"""Long runs against real processes. Each is a command, and a test runs a short form of it."""
