"""The files of nodes and commands are private, lie in the folder that was named, and replace nothing."""

from __future__ import annotations

import csv
from pathlib import Path

import psycopg
import pytest
from psycopg.sql import SQL, Identifier

from shardforge.cli.salvage import PIECE_BYTES
from tests.e2e.commands import command

pytestmark = pytest.mark.e2e


def open_to_others(folder: Path) -> list[Path]:
    return [path for path in (folder, *folder.rglob("*")) if path.lstat().st_mode & 0o077]


def test_salvage_gives_each_object_a_private_file_inside_its_folder(fresh, tmp_path):
    outside, out = tmp_path / "outside", tmp_path / "outside" / "saved"
    outside.mkdir()
    (outside / "x.y.csv").write_text("the operator's")
    names = [("a", "b.c"), ("a.b", "c"), ("a%2Eb", "c"), ("../../x", "y"), ("a", "../\n"), ("public", "größe")]
    names += [("/" * 63, "." * 62 + last) for last in "12"]
    fresh.start()
    with fresh.connect() as connection:
        for database in ("..", "missing.txt"):
            connection.execute(SQL("CREATE DATABASE {}").format(Identifier(database)))
            with psycopg.connect(fresh.dsn, dbname=database) as inside:
                inside.execute("CREATE TABLE t AS SELECT 0 AS n")
        for number, (schema, table) in enumerate(names, 1):
            connection.execute(SQL("CREATE SCHEMA IF NOT EXISTS {}").format(Identifier(schema)))
            connection.execute(SQL("CREATE TABLE {} AS SELECT {} AS n").format(Identifier(schema, table), number))
        connection.execute("SELECT lo_from_bytea(7, 'first'), lo_create(8)")
        connection.execute("SELECT lo_put(7, %s, 'last')", [PIECE_BYTES])
        connection.execute(f"COPY (SELECT 1) TO '{tmp_path}/copied'".encode())

    assert command("salvage", out, "--dsn", fresh.dsn).returncode == 0
    assert sorted(path.name for path in outside.iterdir()) == ["saved", "x.y.csv"]
    assert (outside / "x.y.csv").read_text() == "the operator's"
    with (out / "tables.csv").open(newline="") as listing:
        saved = {tuple(row[:3]): (out / row[3]).read_text() for row in list(csv.reader(listing))[1:]}
    expected = {("shardforge", *name): f"n\n{number}\n" for number, name in enumerate(names, 1)}
    assert saved == expected | {(database, "public", "t"): "n\n0\n" for database in ("..", "missing.txt")}
    assert (out / "shardforge/public.größe.csv").exists()
    assert (out / "shardforge/large_objects/7").read_bytes() == b"first".ljust(PIECE_BYTES, b"\0") + b"last"
    assert (out / "shardforge/large_objects/8").read_bytes() == b""
    assert command("salvage", out, "--dsn", fresh.dsn).returncode == 2
    fresh.stop()
    assert [*open_to_others(out), *open_to_others(fresh.data), *open_to_others(tmp_path / "copied")] == []


def test_certificates_replace_no_foreign_file_and_share_no_folder(tmp_path):
    certs, foreign = tmp_path / "certs", tmp_path / "ca.crt"
    foreign.write_text("the operator's")
    assert command("cert", "ca", "--dir", tmp_path).returncode == 2
    assert command("backup", "key", foreign).returncode == 2
    for words in (["ca"], ["node", "db"], ["client", "ann"]):
        command("cert", *words, "--dir", certs).check_returncode()
    (certs / "db/ca.crt").unlink()
    (certs / "db/ca.crt").symlink_to(foreign)
    command("cert", "node", "db", "--dir", certs).check_returncode()
    assert foreign.read_text() == "the operator's"
    for words in (["client", "db"], ["node", "ann"]):
        assert command("cert", *words, "--dir", certs).returncode == 2
    assert open_to_others(certs) == []
