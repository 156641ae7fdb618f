"""What the fork server of `forks` loads once, so that no fork has to."""

import gc

import shardforge.cli.machine  # noqa: F401 - it brings the whole server
from shardforge.sql.functions import registry

registry.load()
gc.collect()
gc.freeze()  # what no collection touches stays shared with the forks
