"""Wagtail, Synapse, Prefect and Dagster, each on PostgreSQL and on ShardForge."""
