"""A database on a node inside the test's process."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

import shardforge


@pytest.fixture
def connection() -> Iterator[psycopg.Connection[Any]]:
    with shardforge.connect() as database, psycopg.connect(database.dsn, autocommit=True) as made:
        yield made
