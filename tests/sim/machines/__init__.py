"""Machines with several processes: how their work is divided."""
