"""After each generic command on each kind of object, pg_dump's output restores the same objects."""

from __future__ import annotations

import subprocess

import psycopg
import pytest

from shardforge.embedded import EmbeddedClient
from tests.golden.objects.cases import DEPENDENCIES, SUBJECTS, commands, setup
from tests.golden.objects.test_objects import RECORDED

pytestmark = [pytest.mark.slow, pytest.mark.needs("pg_dump", "psql")]


def program(*command: str, given: str | None = None) -> str:
    done = subprocess.run(command, input=given, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def dependencies_after(dsn: str, sql: str) -> set[tuple[object, ...]]:
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute(sql)
        return set(connection.execute(DEPENDENCIES).fetchall())


@pytest.mark.parametrize("name", [name for name in SUBJECTS if name != "role"])  # a role is not part of a database
def test_the_dump_restores_after_each_command(name: str) -> None:
    steps = commands(SUBJECTS[name])
    steps["cascade"] = f"{steps.pop('drop')} CASCADE"
    with EmbeddedClient(None, "shardforge", "shardforge") as node, psycopg.connect(node.dsn, autocommit=True) as admin:
        admin.execute("CREATE DATABASE original")
        dependencies_after(f"{node.dsn} dbname=original", setup(SUBJECTS[name]))
        for step, sql in steps.items():
            answers = RECORDED.get((name, step), [])
            if len(answers) < 2:  # PostgreSQL rejects the command
                continue
            changed, restored = f"{node.dsn} dbname={step}", f"{node.dsn} dbname=restored_{step}"
            admin.execute(f"CREATE DATABASE {step} TEMPLATE original")
            admin.execute(f"CREATE DATABASE restored_{step}")
            wanted = dependencies_after(changed, sql)
            program("psql", "-X", "-v", "ON_ERROR_STOP=1", restored, given=program("pg_dump", changed))
            assert dependencies_after(restored, "SELECT 1") == wanted, step
