"""What Debezium's connector asks at its start is answered: the same catalogs, functions and commands, in its order."""

from __future__ import annotations

import psycopg
import pytest

pytestmark = pytest.mark.e2e

QUESTIONS = (
    "SELECT version(), current_user, current_database()",
    "SELECT oid, rolsuper, rolinherit, rolreplication FROM pg_roles WHERE pg_has_role('capture', oid, 'member')",
    """SELECT r.rolcanlogin, CAST(array_position(ARRAY(SELECT g.rolname FROM pg_catalog.pg_auth_members m
        JOIN pg_catalog.pg_roles g ON m.roleid = g.oid WHERE m.member = r.oid), 'admins') AS BOOL) IS TRUE
        FROM pg_roles r WHERE r.rolname = current_user""",
    """SELECT t.oid, t.typelem, t.typbasetype, t.typtypmod, t.typcategory, e.values FROM pg_catalog.pg_type t
        JOIN pg_catalog.pg_namespace n ON t.typnamespace = n.oid LEFT JOIN (SELECT enumtypid AS id,
        array_agg(enumlabel) AS values FROM pg_catalog.pg_enum GROUP BY id) e ON t.oid = e.id
        WHERE n.nspname != 'pg_toast'""",
    "SELECT relreplident FROM pg_catalog.pg_class WHERE relname = 't'",
    "SELECT split_part(indexrelid::regclass::text, '.', 1) FROM pg_catalog.pg_index WHERE indisreplident",
    "SELECT CASE pg_is_in_recovery() WHEN 't' THEN '0'::xid8 ELSE pg_current_xact_id() END",
    "SELECT CASE pg_is_in_recovery() WHEN 't' THEN pg_last_wal_receive_lsn() ELSE pg_current_wal_lsn() END",
    "SELECT puballtables FROM pg_publication WHERE pubname = 'p'",
    "SELECT schemaname, tablename FROM pg_catalog.pg_publication_tables WHERE pubname = 'p'",
    "SHOW statement_timeout;",
)


def test_a_connector_starts_takes_its_snapshot_and_moves_its_slot(fresh):
    fresh.start()
    with fresh.connect() as owner:
        owner.execute(
            "CREATE ROLE capture LOGIN REPLICATION IN ROLE pg_read_all_data; CREATE TABLE t (a int PRIMARY KEY);"
            "ALTER TABLE t REPLICA IDENTITY USING INDEX t_pkey; CREATE PUBLICATION p FOR ALL TABLES;"
            "INSERT INTO t VALUES (1)"
        )
        dsn = f"{fresh.dsn} user=capture"
        with psycopg.connect(dsn) as client, psycopg.connect(dsn, replication="database", autocommit=True) as stream:
            assert client.execute("SHOW wal_level").fetchone() == ("logical",)
            assert all(client.execute(question).fetchall() for question in QUESTIONS)
            client.commit()
            _, position, snapshot, _ = stream.execute('CREATE_REPLICATION_SLOT "d"  LOGICAL pgoutput ').fetchone()
            owner.execute("INSERT INTO t VALUES (2)")
            client.execute(f"SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; \nSET TRANSACTION SNAPSHOT '{snapshot}';")
            client.execute("SET lock_timeout = 10000; LOCK TABLE t IN ACCESS SHARE MODE")
            assert client.execute("TABLE t").fetchall() == [(1,)]
            client.commit()
            client.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE, READ ONLY, DEFERRABLE;")
            slot = "SELECT confirmed_flush_lsn::text FROM pg_replication_slots WHERE slot_name = 'd' AND database = %s"
            assert client.execute(f"{slot} AND plugin = 'pgoutput'", ["shardforge"]).fetchone() == (position,)
            now = stream.execute("IDENTIFY_SYSTEM").fetchone()[2]
            stream.execute(f"SELECT pg_replication_slot_advance('d', '{now}')")
            assert client.execute(slot, ["shardforge"]).fetchone() == (now,)
            client.execute("select pg_drop_replication_slot('d')")
