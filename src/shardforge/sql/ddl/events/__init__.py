"""Event triggers, which run a function before, during or after DDL. `session.ddl.events` fires them.

statements   CREATE and ALTER EVENT TRIGGER
tags         the commands that fire them
record       what a running statement has changed
commands     derives pg_event_trigger_ddl_commands from a record
dropped      derives pg_event_trigger_dropped_objects from a record
rewrites     decides whether an ALTER TABLE fires table_rewrite

Source: PostgreSQL 15, chapter 40 of the manual, and src/backend/commands/event_trigger.c.
"""
