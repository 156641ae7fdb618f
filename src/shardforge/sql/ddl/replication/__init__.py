"""The DDL of publications, and the options that they share with subscriptions."""
