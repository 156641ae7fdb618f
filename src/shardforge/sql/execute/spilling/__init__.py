"""Handles rows that exceed a statement's memory: size estimates, accounting, spill files and external sorts."""
