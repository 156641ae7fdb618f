"""Implements publication DDL and handles the effects of other DDL on logical replication."""
