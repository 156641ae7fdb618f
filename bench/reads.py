"""The processor time of short queries, and of sysbench's `oltp_read_only`, beside PostgreSQL.

The statements are an ORM's: they name every column, and come as text with other literals each time. Figures are
microseconds for a statement or a transaction.
"""

from __future__ import annotations

from random import Random

from bench.options import parse
from bench.report import Report
from bench.servers import Running, beside_postgres
from bench.writes import compare_sysbench

ITEMS = 10_000
PROJECTS = ITEMS // 25
TABLES = f"""
CREATE TABLE tenant (id bigint PRIMARY KEY, name text NOT NULL);
CREATE TABLE project (id bigint PRIMARY KEY, tenant_id bigint NOT NULL, name text NOT NULL);
CREATE TABLE account (id bigint PRIMARY KEY, name text NOT NULL, email text NOT NULL);
CREATE TABLE item (
    id bigint PRIMARY KEY, project_id bigint NOT NULL, account_id bigint NOT NULL, parent_id bigint,
    public_id uuid NOT NULL, title text NOT NULL, status text NOT NULL, note text, priority integer NOT NULL,
    done boolean NOT NULL, price numeric(12, 2) NOT NULL, fields jsonb NOT NULL,
    created_at timestamptz NOT NULL, updated_at timestamptz NOT NULL);
CREATE INDEX ON item (account_id);
CREATE INDEX ON item (project_id);
INSERT INTO tenant SELECT n, 'tenant ' || n FROM generate_series(1, 50) n;
INSERT INTO project SELECT n, 1 + n % 50, 'project ' || n FROM generate_series(1, {PROJECTS}) n;
INSERT INTO account SELECT n, 'name ' || n, 'user' || n || '@example.org' FROM generate_series(1, {ITEMS // 5}) n;
INSERT INTO item SELECT n, 1 + n % {PROJECTS}, 1 + n * 7919 % {ITEMS // 5}, CASE WHEN n % 3 = 0 THEN n / 3 END,
    md5(n::text)::uuid, 'The title of the item with the number ' || n, (ARRAY['open', 'closed', 'held'])[1 + n % 3],
    CASE WHEN n % 4 = 0 THEN 'a note on ' || n END, n % 10, n % 2 = 0, n / 100.0,
    jsonb_build_object('points', n % 13, 'area', 'area ' || n % 7),
    timestamptz '2024-01-01 00:00+00' + n * interval '97.123456 s', timestamptz '2025-01-01 00:00+00'
FROM generate_series(1::bigint, {ITEMS}) n;
"""
QUERIES = {
    "25 rows of 22 columns, by three joins": """SELECT i.*, a.*, p.*, t.* FROM item i
        JOIN account a ON a.id = i.account_id JOIN project p ON p.id = i.project_id JOIN tenant t ON t.id = p.tenant_id
        WHERE i.project_id = {number} ORDER BY i.id LIMIT 25""",
    "25 rows with a counting subquery": """SELECT a.*, (SELECT count(*) FROM item i WHERE i.account_id = a.id)
        FROM account a WHERE a.id > {number} ORDER BY a.id LIMIT 25""",
    "one row by its key": "SELECT * FROM item WHERE id = {number}",
}


def microseconds(server: Running, texts: list[str]) -> float:
    """The time of one of the statements, in a session that has run the first of them before."""
    with server.connect(prepare_threshold=None) as connection:
        connection.execute(texts[0])
        before = server.cpu_seconds()
        for text in texts:
            connection.execute(text)
        return (server.cpu_seconds() - before) * 1e6 / len(texts)


def main() -> None:
    options = parse(__doc__, rounds=3, statements=(500, "in a round"), no_sysbench=False)
    choice = Random(1)
    with beside_postgres() as servers:
        report = Report("reads", servers)
        for server in servers:
            server.execute(TABLES, "ANALYZE")
        for name, query in QUERIES.items():
            texts = [query.format(number=choice.randint(1, PROJECTS)) for _ in range(options.statements)]
            report.rounds(name, [[microseconds(server, texts) for server in servers] for _ in range(options.rounds)])
        compare_sysbench("oltp_read_only", servers, options, report)
