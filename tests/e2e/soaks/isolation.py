"""PostgreSQL's isolation tests on one node, and with their sessions spread over two nodes: the outputs must be equal.

    python -m tests.e2e.soaks.isolation FOLDER [--only REGEX] [--shards 4] [--outputs FOLDER]

FOLDER is `src/test/isolation` of PostgreSQL 15's source, which is not part of this project. `isolationtester` comes
with PostgreSQL's client programs. It knows one address, so a relay gives its connections to the nodes in turn.
With `--shards`, tables are hashed over shards that three nodes lead. Rows then come in another order than PostgreSQL's.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import uvloop

from tests.e2e.clusters import ClusterProcesses

SILENCE_SECONDS = 30
"""A step may wait for a lock that only PostgreSQL has. The output up to there is compared."""
DATABASE = "isolation_regression"
_PID = re.compile(r"(?<=[Pp]rocess )\d+|(?<=PID )\d+")


async def _pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(ConnectionError):  # the tester ends without a goodbye
        while data := await reader.read(1 << 16):
            writer.write(data)
    writer.close()


async def _tested(tester: Path, spec: Path, port: int) -> str:
    process = await asyncio.create_subprocess_exec(
        tester,
        f"host=127.0.0.1 port={port} user=shardforge dbname={DATABASE} sslmode=disable",
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env=os.environ | {"PGDATESTYLE": "Postgres, MDY"},
    )
    process.stdin.write(await asyncio.to_thread(spec.read_bytes))
    process.stdin.close()
    said = b""
    try:
        while piece := await asyncio.wait_for(process.stdout.read(1 << 16), SILENCE_SECONDS):
            said += piece
    except TimeoutError:
        process.kill()
        said += b"(no end)"
    await process.wait()
    return _PID.sub("N", said.decode(errors="replace"))


async def _output(tester: Path, spec: Path, cluster: ClusterProcesses) -> str:
    """What the tester prints in a new database, with its sessions at the first two nodes in turn."""
    turns = itertools.cycle([node.port for node in cluster.nodes.values()][:2])

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_node, to_node = await asyncio.open_connection("127.0.0.1", next(turns))
        await asyncio.gather(_pass_on(reader, to_node), _pass_on(from_node, writer))

    with cluster.connect() as connection:
        connection.execute(f"DROP DATABASE IF EXISTS {DATABASE} WITH (FORCE)")
        connection.execute(f"CREATE DATABASE {DATABASE}")
    async with await asyncio.start_server(relay, "127.0.0.1", 0) as server:
        return await _tested(tester, spec, server.sockets[0].getsockname()[1])


def compare(specs: Sequence[Path], clusters: Sequence[ClusterProcesses], outputs: Path) -> list[str]:
    """The specs whose outputs differ. Both outputs of each are left in a folder."""
    pgxs = Path(subprocess.check_output(["pg_config", "--pgxs"], text=True).strip())
    tester = pgxs.parents[1] / "test/isolation/isolationtester"

    async def both(spec: Path) -> list[str]:
        return await asyncio.gather(*[_output(tester, spec, cluster) for cluster in clusters])

    different, as_postgres = [], 0
    for spec in specs:
        began = time.monotonic()
        one, two = uvloop.run(both(spec))
        expected = any(two == file.read_text() for file in spec.parents[1].glob(f"expected/{spec.stem}*.out"))
        verdict = "DIFFERENT" if one != two else "as PostgreSQL" if expected else "the same"
        print(f"{spec.stem}: {verdict}, {time.monotonic() - began:.0f} s", flush=True)
        as_postgres += expected
        if one != two:
            different.append(spec.stem)
            (outputs / f"{spec.stem}.one").write_text(one)
            (outputs / f"{spec.stem}.two").write_text(two)
    print(f"{len(specs) - len(different)} of {len(specs)} are the same, and {as_postgres} are PostgreSQL's output")
    return different


def main() -> None:
    """Run from the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--only", default="")
    parser.add_argument("--shards", type=int, default=0)
    parser.add_argument("--outputs", type=Path, help="where outputs that differ are kept")
    options = parser.parse_args()
    specs = [spec for spec in sorted(options.folder.glob("specs/*.spec")) if re.search(options.only, spec.stem)]
    if not specs:
        sys.exit(f"{options.folder} has no such specs")
    outputs = options.outputs or Path(tempfile.mkdtemp(prefix="shardforge-isolation-"))
    hashed = {"SHARDFORGE_SHARDING_INITIAL_SHARD_COUNT": str(options.shards), "SHARDFORGE_SHARDING_STRATEGY": "hash"}
    with tempfile.TemporaryDirectory() as folder:
        lone, several = (ClusterProcesses(Path(folder, n), settings=hashed if options.shards else {}) for n in "13")
        try:
            lone.grow(1)
            several.grow(3)
            different = compare(specs, (lone, several), outputs)
        finally:
            lone.kill()
            several.kill()
    sys.exit(f"see {outputs}" if different else 0)


if __name__ == "__main__":
    main()
