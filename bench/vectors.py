"""The nearest vectors on one node, beside PostgreSQL with pgvector, and how many of the true ones each finds.

The vectors have length 1 and lie in clusters of different sizes, with most of their variance in few directions, as
embeddings do. numpy computes the true neighbours, and is the peer where the PostgreSQL on the PATH has no pgvector.
"""

from __future__ import annotations

import struct
import time
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
import psycopg

from bench.options import parse
from bench.report import Report
from bench.servers import Running, beside_postgres

WANTED = 10
CLUSTERS = 200
TENANTS = 10
EXACT_QUERIES = 3
NEAREST = f"SELECT id, v <=> %s::vector AS distance FROM items {{}} ORDER BY distance LIMIT {WANTED}"
BUILDING = "SELECT count(*) FROM pg_stat_progress_create_index"


class Figures(NamedTuple):
    """Of one query: milliseconds of the server's processor and by the clock, and the true neighbours in percent."""

    processor: float
    clock: float
    recall: float


def embeddings(count: int, dimensions: int) -> Any:
    """Unit vectors, a row each."""
    rng = np.random.default_rng(1)
    spread = (np.arange(dimensions, dtype="f4") + 1) ** -0.35
    sizes = (np.arange(CLUSTERS) + 10.0) ** -1
    centres = rng.standard_normal((CLUSTERS, dimensions), "f4")[rng.choice(CLUSTERS, count, p=sizes / sizes.sum())]
    vectors = (centres + rng.standard_normal((count, dimensions), "f4")) * spread
    return vectors / np.linalg.norm(vectors, axis=1, keepdims=True)


def true_neighbours(vectors: Any, queries: Any, step: int) -> tuple[list[set[int]], Figures]:
    """The ids of the nearest among each `step`th row, and what numpy takes for them."""
    rows = np.ascontiguousarray(vectors[::step])
    processor, clock = time.process_time(), time.perf_counter()
    found = [set((step * np.argpartition(-(rows @ query), WANTED)[:WANTED]).tolist()) for query in queries]
    each = 1000 / len(queries)
    return found, Figures(each * (time.process_time() - processor), each * (time.perf_counter() - clock), 100.0)


def load(connection: psycopg.Connection[Any], vectors: Any) -> None:
    """Make the table, by binary COPY."""
    dimensions = vectors.shape[1]
    connection.execute("CREATE EXTENSION vector")
    connection.execute(f"CREATE TABLE items (id int PRIMARY KEY, tenant int, v vector({dimensions}))".encode())
    with connection.cursor().copy("COPY items FROM STDIN (FORMAT binary)") as copy:
        copy.write(b"PGCOPY\n\xff\r\n\0" + bytes(8))
        for number, vector in enumerate(vectors.astype(">f4")):
            head = struct.pack("!hiiiiiHH", 3, 4, number, 4, number % TENANTS, 4 + 4 * dimensions, dimensions, 0)
            copy.write(head + vector.tobytes())
        copy.write(b"\xff\xff")
    connection.execute("ANALYZE items")


def asked(
    server: Running, connection: psycopg.Connection[Any], where: str, queries: Any, truth: Sequence[set[int]]
) -> Figures:
    """Send each query once, with its vector as text, as ORMs do."""
    texts = [f"[{','.join(map(str, query))}]" for query in queries]
    processor, clock = server.cpu_seconds(), time.perf_counter()
    found = [connection.execute(NEAREST.format(where).encode(), (text,)).fetchall() for text in texts]
    clock, processor = time.perf_counter() - clock, server.cpu_seconds() - processor
    hits = sum(len(true & {row[0] for row in rows}) for rows, true in zip(found, truth, strict=False))
    return Figures(1000 * processor / len(texts), 1000 * clock / len(texts), 100 * hits / WANTED / len(texts))


def built(server: Running, connection: psycopg.Connection[Any], first_query: Any) -> tuple[float, float]:
    """The seconds until the first query after CREATE INDEX is answered, and the processor's for the whole build."""
    processor, clock = server.cpu_seconds(), time.perf_counter()
    connection.execute("SET maintenance_work_mem = '2GB'")
    connection.execute("CREATE INDEX ON items USING hnsw (v vector_cosine_ops)")
    asked(server, connection, "", first_query, [])
    clock = time.perf_counter() - clock
    while connection.execute(BUILDING).fetchall() != [(0,)]:
        time.sleep(0.5)
    return clock, server.cpu_seconds() - processor


def has_vector(server: Running) -> bool:
    """Whether the server has the extension."""
    with psycopg.connect(server.dsn) as connection:
        return bool(connection.execute("SELECT FROM pg_available_extensions WHERE name = 'vector'").rowcount)


def compare(servers: Sequence[Running], vectors: Any, queries: Any) -> None:
    """Measure and print."""
    peers = [] if len(servers) > 1 else ["numpy"]
    report = Report("vectors", [*peers, *(server.name for server in servers)])
    both = [(server, server.connect()) for server in servers]

    def measure(name: str, step: int, count: int) -> None:
        truth, peer = true_neighbours(vectors, queries[:count], step)
        where = "" if step == 1 else "WHERE tenant = 0"
        found = [peer for _ in peers] + [asked(*one, where, queries[:count], truth) for one in both]
        report.several(name, ("CPU ms", "ms", "% found"), [found])

    for _, connection in both:
        load(connection, vectors)
    measure("no index", 1, EXACT_QUERIES)
    for label, values in zip(
        ("first answer, s", "build, CPU s"), zip(*(built(*one, queries[:1]) for one in both), strict=True), strict=True
    ):
        if peers:
            report.note(label, round(values[0], 2))
        else:
            report.figures(label, values)
    measure("hnsw", 1, len(queries))
    measure(f"hnsw, one of {TENANTS} tenants", TENANTS, len(queries))
    for _, connection in both:
        connection.close()


def main() -> None:
    options = parse(__doc__, rows=100_000, dimensions=384, queries=200)
    made = embeddings(options.rows + options.queries, options.dimensions)
    with beside_postgres() as servers:
        compare([server for server in servers if has_vector(server)], made[: options.rows], made[options.rows :])
