"""Run-time parameters and the session's roles."""
