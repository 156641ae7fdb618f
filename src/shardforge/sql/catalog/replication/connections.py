"""Defines the settings for a session that copies data from another server."""

from typing import Final

UNHINDERED: Final = """
    SET statement_timeout = 0; SET lock_timeout = 0; SET idle_in_transaction_session_timeout = 0;
    SET row_security = off; SET standard_conforming_strings = on;
    SET default_transaction_read_only = off; SET default_transaction_isolation = 'read committed';
    SELECT pg_catalog.set_config(name, '0', false)
    FROM (VALUES ('idle_session_timeout'), ('transaction_timeout')) t (name)
    WHERE pg_catalog.current_setting(name, true) <> '0'"""
"""Overrides the defaults that were meant for the application, skipping settings that the server lacks.

No timeout can then abort a long copy, and no row security policy can silently hide rows from it.
"""
