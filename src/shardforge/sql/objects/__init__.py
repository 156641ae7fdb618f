"""Models the objects of a catalog snapshot uniformly, whatever their kind and wherever they are stored.

    addresses   identifies any object or part by (class, oid, column), and finds its definition
    identities  describes an address, for messages and for pg_identify_object and related functions
    edits       changes or removes an object inside the descriptor that stores it
    graph       derives the dependencies between addresses from the references that descriptors declare
    cascade     finds the objects that a DROP removes

`catalog.kinds` declares the kinds of objects, and `stored.references` the fields that refer to other objects.
"""

INTERRUPTIBLE = True  # safe to preempt: this package uses only its own statement and a catalog snapshot
