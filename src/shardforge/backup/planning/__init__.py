"""What a restore makes of single tables, and how they fit into a living database. PURE.

tables        chooses what comes with a table, and cuts its links to all else
surroundings  finds the living objects that restored tables can use, and restores the others
names         looks up and gives out names in the living database
"""
