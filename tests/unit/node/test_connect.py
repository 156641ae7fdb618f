"""Arguments that may be an address or a path are understood or refused, and never become a folder's name."""

import _thread
import queue
from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict
from typer.testing import CliRunner

import shardforge
import shardforge.client
from shardforge.backup.destination import StoredDestination
from shardforge.cli.main import app
from shardforge.client.addresses import target_of
from shardforge.client.calls import Target
from shardforge.config import ConfigError, load
from shardforge.errors import DatabaseError
from shardforge.testing import cluster
from tests.refusals import fails_with

URL = "postgresql://ada:secret@127.0.0.1:1/shop"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path


async def test_each_form_of_a_server_reaches_it(folder):
    with cluster(nodes=1) as nodes:
        at = nodes.node_address(1)
        with shardforge.connect(at) as database:
            database.execute("CREATE DATABASE shop")
        forms = [
            nodes.url("shop"),
            f"postgres://{at}/shop",
            f"postgresql+psycopg://{at}/shop",
            f"{nodes.dsn} dbname=shop",
        ]
        for form in forms:
            for connect in (shardforge.connect, shardforge.client.connect):
                with connect(form) as database:
                    assert database.execute("SELECT current_database()").rows == [("shop",)]
        async with shardforge.client.connect_async(forms[0]) as database:
            assert (await database.execute("SELECT current_database()")).rows == [("shop",)]
    assert list(folder.iterdir()) == []


@pytest.mark.parametrize(
    ("text", "target"),
    [
        ("db", Target("db:5432", "shardforge", None, "", False)),
        ("postgresql://ada:p%40ss@[::1]:7/a%20b", Target("[::1]:7", "ada", "p@ss", "a b", False)),
        ("postgresql://a:1,b/shop?sslmode=require", Target("a:1,b:5432", "shardforge", None, "shop", True)),
        (" host = a,b password='x y' port=7", Target("a:7,b:7", "shardforge", "x y", "", False)),
        ("hostaddr=10.0.0.1 sslmode=disable sslrootcert=ca", Target("10.0.0.1:5432", "shardforge", None, "", False)),
        (
            "host=a sslrootcert=ca sslcert=c sslkey=k",
            Target("a:5432", "shardforge", None, "", "ca", (Path("c"), Path("k"))),
        ),
    ],
)
def test_what_a_connection_string_means(text, target):
    assert target_of(text, "", None, "", tls=False) == target


def test_arguments_override_a_connection_string():
    assert target_of(URL, "bob", "other", "mine", "ca") == Target("127.0.0.1:1", "bob", "other", "mine", "ca")


@pytest.mark.parametrize(
    ("place", "sqlstate"),
    [
        *(
            (text, "22023")
            for text in "localhost db db.invalid 127.0.0.1 [::1] 5432 ~/data shop.db localhost/shop".split()
        ),
        *(
            (text, "22023")
            for text in "ada:secret@db db:5432/shop db: db:99999 s3://b/f sqlite:///x file:x a,b".split()
        ),
        *((text, "22023") for text in ("postgresql:///shop", "dbname=shop", "host=/tmp", "host=a,b port=1,2,3")),
        *((text, "22023") for text in ("host=a port=x", "host=a sslmode=on", "host=a sslcert=c", "password='secret")),
        *((text, "22023") for text in (f"jdbc:{URL}", f"{URL}?nonsense", "postgresql://ada:secret@[::1", "env=x/data")),
        *((text, "22023") for text in ("db/shop?password=secret", "ada/secret@db:5432/shop", "//ada:secret@db/shop")),
        *((Path(text), "22023") for text in (URL, ":memory:", "127.0.0.1:5432", "host=db password=secret")),
        *((text, "0A000") for text in (f"{URL}?options=-csearch_path%3Dx", "service=shop", "host=a hostaddr=::1")),
    ],
)
def test_what_is_ambiguous_or_not_understood_is_refused_without_its_password(place, sqlstate, folder):
    with pytest.raises(DatabaseError) as refusal:
        shardforge.connect(place)
    assert refusal.value.sqlstate == sqlstate
    assert "secret" not in str(refusal.value)
    assert list(folder.iterdir()) == []


def test_the_client_of_a_server_refuses_a_path():
    with fails_with("22023"):
        shardforge.client.connect("./data")


def test_memory_leaves_no_folder(folder):
    with shardforge.connect(":memory:") as database:
        assert conninfo_to_dict(database.dsn)["host"] == "127.0.0.1"
    assert list(folder.iterdir()) == []


def test_a_directory_has_several_spellings(folder):
    with shardforge.connect("./data") as database:
        database.execute("CREATE TABLE t AS SELECT 1")
    for place in ("data", "data/", Path("data"), str(folder / "data")):
        with shardforge.connect(place) as database:
            assert database.execute("TABLE t").rows == [(1,)]


@pytest.mark.parametrize(
    "address", [URL, "s3:/bucket/folder", "127.0.0.1:5432", "ada@db:folder", "host=db password=secret"]
)
@pytest.mark.parametrize("command", ["demo --data-dir", "salvage", "cert ca --dir", "backup key"])
def test_no_command_makes_a_path_of_an_address(command, address, folder):
    result = CliRunner().invoke(app, [*command.split(), address])
    assert result.exit_code == 2
    assert "expected a" in result.output
    assert "secret" not in result.output
    assert list(folder.iterdir()) == []


def test_a_data_directory_is_no_address():
    with pytest.raises(ConfigError, match="data_directory: expected a folder"):
        load(None, {}, {("cluster", "data_directory"): URL})


@pytest.mark.parametrize("address", ["s3:/bucket/folder", "s3:bucket", "127.0.0.1:5432", "ada@db:/backups", "host=db"])
def test_no_backup_goes_to_a_folder_named_after_an_address(address, folder):
    with fails_with("22023"):
        StoredDestination(address, create=True)
    assert list(folder.iterdir()) == []


@pytest.mark.parametrize("address", [URL, "host=db password=secret", "ada:secret@db"])
def test_the_refusal_of_a_place_for_backups_repeats_no_password(address):
    with pytest.raises(DatabaseError, match="not a valid backup destination") as refusal:
        StoredDestination(address, create=True)
    assert "secret" not in str(refusal.value)


def test_a_folder_for_backups_may_have_a_time_in_its_name(folder):
    StoredDestination("backup-2027-01-05T11:00:00", create=True)
    assert (folder / "backup-2027-01-05T11:00:00").is_dir()


@pytest.mark.parametrize("command", ["sql", "salvage out --dsn"])
def test_a_command_refuses_what_is_no_connection_string(command, folder):
    result = CliRunner().invoke(app, [*command.split(), "./data"])
    assert (result.exit_code, "invalid connection string" in result.output) == (2, True)
    assert list(folder.iterdir()) == []


@pytest.mark.parametrize(("module", "name"), [(_thread, "get_ident"), (queue, "SimpleQueue")])
@pytest.mark.parametrize("start", [cluster, shardforge.connect])
def test_a_node_refuses_to_start_after_gevent_has_replaced_threads(module, name, start, monkeypatch):
    real = getattr(module, name)
    monkeypatch.setattr(module, name, lambda: real())
    with pytest.raises(RuntimeError, match=r"patch_all\(thread=False, queue=False\)"), start():
        pass


@pytest.mark.parametrize("address", [URL, "host=db password=secret", "ada:secret@db", "ada:secret"])
def test_the_refusal_of_an_address_repeats_no_password(address, folder):
    for command in ("cluster status --host", "cert node"):
        output = CliRunner().invoke(app, [*command.split(), address]).output
        assert "expected" in output
        assert "secret" not in output
    for key, value in {"join": [address], "bind_address": address, "advertise_address": address}.items():
        with pytest.raises(ConfigError, match=f"cluster.{key}: expected"):
            load(None, {}, {("cluster", key): value})
