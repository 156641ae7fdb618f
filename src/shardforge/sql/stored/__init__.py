"""Definitions as the catalog stores them and as people read them.

expressions   a stored expression as a bound tree, and the columns that it uses
ruleutils     a bound expression as the text that is stored
shown         names and stored text under a session's search path
definitions   constraints, indexes and defaults as `pg_get_constraintdef` and its kin show them
printer       views, rules, policies and bodies of routines as `pg_get_viewdef` and its kin show them
chosen_names  names for indexes and constraints that were given none
"""

INTERRUPTIBLE = True  # the alarm may stop it: it works on its statement and on a snapshot of the catalog
