"""DDL of functions, procedures, aggregates, operators and triggers."""
