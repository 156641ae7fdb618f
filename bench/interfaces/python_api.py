"""The Python API, beside psycopg on the same node."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import psycopg
import pyarrow as pa

import shardforge
from bench.interfaces.loads import KEYS, Load, Side, keys, table_sql
from bench.servers import Running
from shardforge.client import Client

Sides = Iterator[tuple[Side, Side]]
Driver = psycopg.Connection[Any]


@contextmanager
def clients(node: Running, rows: int) -> Iterator[tuple[Driver, Client]]:
    node.execute(*table_sql("item", rows))
    with node.connect() as driver, shardforge.connect(f"127.0.0.1:{node.port}") as database:
        yield driver, database


def reads(driver: Driver, database: Client, count: int, node: Running | None) -> tuple[Side, Side]:
    sql = "SELECT * FROM item WHERE id = "
    return (
        Side(lambda: [driver.execute(sql + "%s", [key]).fetchall() for key in keys(count)], node),
        Side(lambda: [database.execute(sql + "$1", [key]).rows for key in keys(count)], node),
    )


def copied(driver: Driver, query: str) -> pa.Table:
    with driver.cursor().copy(f"COPY ({query}) TO STDOUT (FORMAT arrow)") as copy:
        return pa.ipc.open_stream(b"".join(copy)).read_all()


@contextmanager
def by_key(node: Running, count: int) -> Sides:
    with clients(node, KEYS) as (driver, database):
        yield reads(driver, database, count, node)


@contextmanager
def embedded_by_key(_: Running, count: int) -> Sides:
    with shardforge.connect() as database, psycopg.connect(database.dsn, autocommit=True) as driver:
        for statement in table_sql("item", KEYS):
            database.execute(statement)
        yield reads(driver, database, count, None)


@contextmanager
def whole(node: Running, count: int, sql: str) -> Sides:
    with clients(node, count) as (driver, database):
        yield Side(lambda: driver.execute(sql).fetchall(), node), Side(lambda: database.execute(sql).rows, node)


@contextmanager
def arrow_by_key(node: Running, count: int) -> Sides:
    sql = "SELECT * FROM item WHERE id = "
    with clients(node, KEYS) as (driver, database):
        yield (
            Side(lambda: [copied(driver, f"{sql}{key}") for key in keys(count)], node),
            Side(lambda: [database.query(sql + "$1", [key]).arrow() for key in keys(count)], node),
        )


@contextmanager
def arrow_rows(node: Running, count: int) -> Sides:
    sql = "SELECT * FROM item ORDER BY id"
    with clients(node, count) as (driver, database):
        yield Side(lambda: copied(driver, sql), node), Side(database.query(sql).arrow, node)


@contextmanager
def loading(node: Running, count: int) -> Sides:
    with clients(node, count) as (driver, database):
        frame = copied(driver, "TABLE item")
        with driver.cursor().copy("COPY item TO STDOUT (FORMAT csv)") as copy:
            text = b"".join(copy)

        def by_copy() -> int:
            cursor = driver.execute("TRUNCATE item")
            with cursor.copy("COPY item FROM STDIN (FORMAT csv)") as copy:
                copy.write(text)
            return cursor.rowcount

        def by_load() -> int:
            database.execute("TRUNCATE item")
            return database.load("item", frame)

        yield Side(by_copy, node), Side(by_load, node)


LOADS = [
    Load("execute by key", 1000, 1.5, by_key),
    Load("execute by key, embedded", 1000, 1.5, embedded_by_key),
    Load("execute, rows", 100_000, 1.5, lambda node, count: whole(node, count, "SELECT * FROM item ORDER BY id")),
    Load("execute, an array", 100_000, 1.5, lambda node, count: whole(node, count, "SELECT array_agg(id) FROM item")),
    Load("arrow by key", 100, 1.5, arrow_by_key),
    Load("arrow, rows", 100_000, 1.5, arrow_rows),
    Load("load, beside COPY of CSV", 100_000, 4, loading),
]
