"""Data directories of format 1 open whole: one that release 0.1.0 wrote, killed amid a transaction."""

import json
import shutil
import tarfile
from dataclasses import replace
from pathlib import Path

import pytest

from shardforge.config import Config
from shardforge.ids import ShardId
from shardforge.storage.layout import DataDirectory
from tests.golden.format_1.record import HERE, statements_of
from tests.inprocess import run, run_text, running_node, session_of


def unpacked(folder: Path) -> Config:
    """The configuration of a node that finds the directory."""
    with tarfile.open(HERE / "data.tar.xz") as archive:
        if hasattr(tarfile, "data_filter"):  # since Python 3.11.4
            archive.extraction_filter = staticmethod(tarfile.data_filter)
        archive.extractall(folder)
    cluster = replace(Config().cluster, bind_address="127.0.0.1:0", data_directory=str(folder / "data"))
    return replace(Config(), cluster=cluster)


async def test_every_row_is_there_and_can_be_changed(tmp_path: Path) -> None:
    config = unpacked(tmp_path)
    answers = json.loads((HERE / "answers.json").read_text(encoding="utf-8"))
    questions = statements_of("questions.sql")
    for start in range(2):
        async with running_node(config) as node:
            session = session_of(node)
            for question, answer in zip(questions, answers, strict=True):
                assert (await run_text(session, question))[0] == answer, question
            if start == 0:
                await run(session, "BEGIN")
                (drawn,) = await run(session, "SELECT nextval('shop.numbers') > (SELECT max(id) FROM shop.orders)")
                assert drawn == (True,)
                await run(session, "UPDATE kinds SET feeling = 'calm', numbers = numbers || 4 WHERE id = 1")
                await run(session, "INSERT INTO shop.orders (customer, amount) VALUES (1001, 7)")
                await run(session, "COMMIT")
                changed, _ = await run_text(session, "SELECT feeling, numbers FROM kinds WHERE id = 1")
                assert changed == [["calm", "{1,NULL,3,4}"]]
                await run(session, "DELETE FROM shop.orders WHERE customer = 1001")
                await run(session, "UPDATE kinds SET feeling = 'glad', numbers = '{1,NULL,3}' WHERE id = 1")


@pytest.mark.parametrize("copied", [False, True])
def test_it_opens_again_after_its_small_files_were_checked(tmp_path: Path, copied: bool) -> None:
    """They have no checksums. `copied`: an earlier check has made copies that have none either."""
    data = Path(unpacked(tmp_path).cluster.data_directory)
    small = list(data.glob("cluster/*.toml"))
    for path in small if copied else ():
        shutil.copy(path, f"{path}.copy")
    for _ in range(2):
        directory = DataDirectory.open(data, node_id=1, cluster_name="shardforge")
        for _ in range(2):
            directory.check(ShardId(0))
        assert not directory.repaired
        directory.close()
    assert small
    assert all("checksum = " in Path(f"{path}.copy").read_text() for path in small)
