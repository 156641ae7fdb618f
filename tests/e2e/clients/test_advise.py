"""`shardforge advise` on the schemas that Django and SQLAlchemy create, whose models must stay valid afterwards."""

from __future__ import annotations

import subprocess
import sys

import psycopg
import pytest
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from sqlalchemy import Column, ForeignKey, MetaData, String, Table, UniqueConstraint, Uuid, create_engine

from tests.e2e.commands import command
from tests.e2e.pages import blocks
from tests.e2e.replication.conftest import NEEDS, run
from tests.tenant_schemas import said, shard_keys, statements_of

pytestmark = pytest.mark.e2e

MODELS = """
from django.contrib.auth.models import User
from django.db.models import *

class Owned(Model):
    created_by = ForeignKey(User, PROTECT, related_name="+")
    class Meta: abstract = True
class Clinic(Owned): pass
class Membership(Model):
    clinic = ForeignKey(Clinic, CASCADE); user = ForeignKey(User, CASCADE); role = TextField()
class Ward(Owned):
    clinic = ForeignKey(Clinic, CASCADE); name = TextField()
    class Meta: unique_together = [("clinic", "name")]
class Patient(Owned):
    clinic = ForeignKey(Clinic, CASCADE); wards = ManyToManyField(Ward)
class Note(Owned):
    patient = ForeignKey(Patient, CASCADE)
"""
PROJECT = """
import sys, django
from django.conf import settings
from django.core.management import call_command
from django.db import connection

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "care", "USER": "shardforge",
                           "HOST": "127.0.0.1", "PORT": sys.argv[1]}},
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "care"],
)
django.setup()
from care.models import *

def constraints():
    found = connection.introspection
    return {
        (table, name): facts | {"options": None}  # these are the table's reloptions, which have the shard key
        for table in found.table_names()
        for name, facts in found.get_constraints(connection.cursor(), table).items()
    }

call_command("makemigrations", "care", verbosity=0)
call_command("migrate", verbosity=0)
mine = {"created_by": User.objects.create()}
mine["clinic"] = Clinic.objects.create(**mine)
patient, before = Patient.objects.create(**mine), constraints()
print(flush=True)
input()
call_command("makemigrations", check=True)
assert constraints() == before
patient.wards.add(Ward.objects.create(**mine))
assert [one.n for one in Patient.objects.annotate(n=Count("wards"))] == [1]
assert mine["clinic"].delete()[0] == 4
"""


def created(server, name):
    with server.connect() as connection:
        connection.execute(f"CREATE DATABASE {name}")
    return f"{server.dsn} dbname={name}"


def follow_the_guide(dsn, folder):
    """Type the guide's two commands, and return the script."""
    advise, apply = (
        line.split()[1:] for line in blocks("guides/keys.md", "sh", "Sharding an application")[0].splitlines()
    )
    assert advise[-2:] == [">", "shard.sql"]
    words = {'"$DATABASE"': dsn, "shard.sql": folder / "shard.sql"}
    advise, apply = ([words.get(word, word) for word in line] for line in (advise[:-2], apply))
    script = command(*advise).stdout
    words["shard.sql"].write_text(script)
    done = command(*apply)
    assert (done.returncode, done.stderr) == (0, "")
    assert "There is nothing to change" in command(*advise).stdout
    return script


def test_django_sees_no_change(server, tmp_path):
    dsn = created(server, "care")
    (tmp_path / "care").mkdir()
    (tmp_path / "care/__init__.py").touch()
    (tmp_path / "care/models.py").write_text(MODELS)
    program = [sys.executable, "-c", PROJECT, str(server.port)]
    with subprocess.Popen(program, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as django:
        assert django.stdout.readline() == "\n"
        script = follow_the_guide(dsn, tmp_path)
        assert django.communicate("\n")[0] == "No changes detected\n"
    assert django.returncode == 0
    with psycopg.connect(dsn) as connection:
        scoped = dict.fromkeys(("care_membership", "care_ward", "care_patient"), "clinic_id")
        assert shard_keys(connection) == {"care_clinic": "id"} | scoped
    assert "public.care_patient_wards (patient_id) -> public.care_patient (clinic_id)" in said(script)


@NEEDS
def test_alembic_sees_no_change(server, tmp_path):
    def table(name, *parts):
        return Table(name, metadata, Column("id", Uuid, primary_key=True), Column("name", String, index=True), *parts)

    metadata, dsn = MetaData(), created(server, "boards")
    table("accounts")
    table("users", Column("account_id", ForeignKey("accounts.id"), nullable=False), UniqueConstraint("name"))
    table("boards", Column("account_id", ForeignKey("accounts.id")), Column("user_id", ForeignKey("users.id")))
    table("cards", Column("account_id", Uuid), Column("user_id", ForeignKey("users.id"), nullable=False))
    with create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(dsn)).connect() as connection:
        metadata.create_all(connection)
        connection.commit()
        (tmp_path / "shard.sql").write_text(command("advise", dsn).stdout)
        run("psql", dsn, "-v", "ON_ERROR_STOP=1", "-f", tmp_path / "shard.sql")
        assert not statements_of(command("advise", dsn).stdout)
        assert not compare_metadata(MigrationContext.configure(connection, opts={"compare_type": True}), metadata)
        keys = shard_keys(connection.connection.driver_connection)
        connection.invalidate()
    assert keys == {"accounts": "id"} | dict.fromkeys(("users", "boards", "cards"), "account_id")
