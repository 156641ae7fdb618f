"""Statements that are neither queries nor changes of rows."""
