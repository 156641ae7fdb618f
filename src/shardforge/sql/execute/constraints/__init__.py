"""The checks of constraints and policies, and the actions of foreign keys."""
