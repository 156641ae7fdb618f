"""A standby, and the switch between two clusters."""
