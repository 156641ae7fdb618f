"""Wagtail, Synapse and Prefect, each on PostgreSQL and on ShardForge."""
