"""A move does not take another version of an extension's functions unless that is accepted."""

from contextlib import closing

from shardforge.embedded import EmbeddedClient
from shardforge.migration import database
from shardforge.migration.servers import Server


def test_a_version_that_the_cluster_lacks_is_a_loss(tmp_path):
    theirs, ours = tmp_path / "theirs", tmp_path / "ours"
    for folder, version in ((theirs, "1"), (ours, "2")):
        folder.mkdir()
        for name, own in (("rates", version), ("same", "1")):
            (folder / f"{name}.control").write_text(f"default_version = '{own}'")
            (folder / f"{name}--{own}.sql").write_text(f"CREATE FUNCTION {name}() RETURNS int RETURN {own}")
    with (
        EmbeddedClient(None, "shardforge", "", theirs) as old,
        EmbeddedClient(None, "shardforge", "", ours) as new,
        closing(Server("the source", old.dsn)) as source,
        closing(Server("the cluster", new.dsn)) as target,
    ):
        source.rows("SET LOCAL search_path = public; CREATE EXTENSION rates; CREATE EXTENSION same")
        losses = [(one.what, one.loss) for one in database.notes(source, target) if one.loss]
    assert losses == [("extension rates", "extension-versions")]
