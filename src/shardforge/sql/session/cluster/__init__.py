"""This package holds what the sessions of different processes share.

`sharing.share` joins an instance to the others for one membership. An instance for stale reads is never joined,
and its sessions see only each other.

    advisory_table  advisory_client    advisory locks at the controller, and in their holders' process
    notifications                      NOTIFY to the processes that listen
    activity  lock_view  backends      those questions, and what is made of their answers

Invariant: a process counts as alive until the roster lacks it. Silence frees no lock and drops no message.
"""
