"""Data that earlier releases wrote (`format_1` to `format_6`): how it is recorded, and how tests open and question it.

Each folder has the statements that made the data (`made.sql`), the data as archives, and the release's answers
(`answers.json`) to `questions.sql`.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import psycopg
import pytest

from shardforge.adapters.clock import SystemClock
from shardforge.config import Config
from shardforge.node import Environment
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.session.background.rebuilds import _work_on
from shardforge.sql.session.background.upkeep import may_change_catalog
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.session import Session
from shardforge.versions import NEWEST
from tests.e2e.servers import ServerProcess
from tests.inprocess import run_text
from tests.paths import ROOT

Answer = list[list[str | None]]

PREVIOUS_RELEASE = "ea5b2580"
"""The commit of release 0.6.0, whose clusters are upgraded one node at a time."""
FORMAT_1 = Path(__file__).parent / "format_1"
FORMAT_2 = Path(__file__).parent / "format_2"
FORMAT_3 = Path(__file__).parent / "format_3"
FORMAT_4 = Path(__file__).parent / "format_4"
FORMAT_5 = Path(__file__).parent / "format_5"
FORMAT_6 = Path(__file__).parent / "format_6"


def go_back_to(release: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let nodes go on from the moment at which a release was killed: slots and commit keys are given up after a day."""
    behind_ns = time.time_ns() - 1000 * int((release / "killed_at_us").read_text(encoding="ascii"))
    clock = SystemClock(lambda: time.time_ns() - behind_ns)
    monkeypatch.setattr("shardforge.node.node.Environment", lambda: Environment(clock=clock))


def statements_of(file: Path) -> list[str]:
    """The statements of a file. A semicolon at the end of a line ends one."""
    lines = file.read_text(encoding="utf-8").splitlines()
    text = "\n".join(line for line in lines if not line.startswith("--"))
    return [statement.strip() for statement in text.split(";\n") if statement.strip()]


def source_of(commit: str, folder: Path) -> Path:
    """Unpack the source of a release from the repository's history; what to put on PYTHONPATH to run it."""
    archive = subprocess.run(["git", "archive", commit, "src"], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip("this is no clone with the whole history")
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    return folder / "src"


def run_file(server: ServerProcess, file: Path, database: str = "shardforge") -> None:
    """Run the statements of a file in one session."""
    with psycopg.connect(server.dsn, dbname=database, autocommit=True) as connection:
        for statement in statements_of(file):
            connection.execute(statement.encode())


def command(server: ServerProcess, *words: str) -> None:
    """Run a command of `shardforge` against the server."""
    subprocess.run((sys.executable, "-m", "shardforge", *words, "--host", f"127.0.0.1:{server.port}"), check=True)


def record_answers(connection: psycopg.Connection[tuple[object, ...]], release: Path) -> None:
    """Ask the release's questions, and write `answers.json`."""
    answers = [_answer(connection, question) for question in statements_of(release / "questions.sql")]
    lines = [[json.dumps(row, ensure_ascii=False) for row in rows] for rows in answers]
    text = "\n],\n[\n".join(",\n".join(rows) for rows in lines)
    (release / "answers.json").write_text(f"[[\n{text}\n]]\n", encoding="utf-8")


def _answer(connection: psycopg.Connection[tuple[object, ...]], question: str) -> Answer:
    result = connection.execute(question.encode()).pgresult
    assert result is not None
    rows = [[result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)]
    return [[None if value is None else value.decode() for value in row] for row in rows]


@contextmanager
def recording(release: Path, settings: dict[str, str]) -> Iterator[tuple[ServerProcess, Path, ExitStack]]:
    """A running node, a place for its backups, and a stack for connections that stay open until the node is killed.

    Afterwards the release's folder gets the data directory, the backups, and the moment of the kill.
    """
    with tempfile.TemporaryDirectory() as folder:
        server, backups = ServerProcess(Path(folder), settings=settings), Path(folder, "backups")
        server.start()
        with ExitStack() as kept_open:
            try:
                yield server, backups, kept_open
            finally:
                server.kill()
        (release / "killed_at_us").write_text(f"{time.time_ns() // 1000}\n", encoding="ascii")
        pack(server.data, release / "data.tar.xz")
        pack(backups, release / "backups.tar.xz")


def pack(folder: Path, archive: Path) -> None:
    """Put a folder into an archive, under its own name."""
    with tarfile.open(archive, "w:xz", preset=9) as packed:
        packed.add(folder, folder.name, filter=_kept)


def _kept(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leave out what a node makes anew or only people read, and who ran it."""
    name = Path(member.name).name
    if name.startswith("LOG") or name in ("logs", "lock", "LOCK", "IDENTITY", "reserve"):
        return None
    member.uid = member.gid = member.mtime = 0
    member.uname = member.gname = ""
    return member


def unpack(archive: Path, folder: Path) -> None:
    """Put the content of an archive into a folder."""
    with tarfile.open(archive) as packed:
        packed.extractall(folder)


def unpacked(release: Path, folder: Path, archive: str = "data") -> Config:
    """The configuration of a node that finds the release's data directory in `folder`."""
    unpack(release / f"{archive}.tar.xz", folder)
    cluster = replace(Config().cluster, bind_address="127.0.0.1:0", data_directory=str(folder / "data"))
    return replace(Config(), cluster=cluster)


async def until_rebuilt(instance: Instance) -> None:
    """Wait until nothing is stale, unless the cluster is held at its version or is a standby."""
    store = instance.catalog
    if store.coordinator.cluster_version == NEWEST and may_change_catalog(instance):
        async with asyncio.timeout(120):
            while any(waiting_in(store.current(one.name)) for one in store.databases()):  # noqa: ASYNC110
                await asyncio.sleep(0.05)


def waiting_in(catalog: CatalogSnapshot) -> list[str]:
    """The names of what the job `rebuilds` still has to do in a database."""
    behind = ["the revision"] if catalog.database.revision < NEWEST else []
    return behind + [work.name for table in catalog.tables() for work in _work_on(catalog, table.id)]


async def check_answers(session: Session, release: Path, *corrections: tuple[str, str]) -> None:
    """Every question gets the answer that the release gave. A correction is a wrong text in it, and the right one."""
    await until_rebuilt(session.instance)
    answers = (release / "answers.json").read_text(encoding="utf-8")
    for wrong, right in corrections:
        answers = answers.replace(wrong, right)
    for question, answer in zip(statements_of(release / "questions.sql"), json.loads(answers), strict=True):
        found = (await run_text(session, question))[0]
        assert found == answer, f"{question}: {found} is not {answer}"
