"""Prepared statements, and the plans that sessions share."""
