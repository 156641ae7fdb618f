"""Scenes of replicated tables: the messages that they save, and the races of their caches."""
