"""Large values for `bench.pauses`: the ways in and out for values of 1 MB and of 50 MB."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from random import choices
from string import ascii_lowercase
from typing import Any

import grpc
import psycopg

from bench.pauses_statements import Long, Run, sql
from shardforge.client.calls import OPTIONS
from shardforge.v1 import database_pb2 as pb
from shardforge.v1.database_pb2_grpc import DatabaseServiceStub

PROMISED = 1_000_000
"""Bytes of the largest value beside which others wait 50 ms at most."""
BEYOND = 50_000_000
REQUEST_BYTES = 16_000_000
"""A request of gRPC can hold no more."""
CHUNK = 1 << 16

Given = Callable[[], Any]
"""Makes what a client sends, before the time is taken."""


def text(size: int) -> str:
    """Random words, as a file's compression would find them."""
    words = ["".join(choices(ascii_lowercase, k=length)) for length in range(2, 12) for _ in range(200)]
    return (" ".join(choices(words, k=size // 500)) + " ")[: size // 100] * 100


def wide_text(size: int) -> str:
    """Letters of two bytes among others."""
    return "größer als " * (size // 13)


def data(size: int) -> bytes:
    """Every byte there is."""
    return bytes(range(256)) * (size // 256)


def document(size: int) -> str:
    """Many small values."""
    return json.dumps([{"id": number, "name": f"row {number}"} for number in range(size // 34)])


def numbers(size: int) -> str:
    """An array's text."""
    return "{" + ",".join(map(str, range(size // 8))) + "}"


def _sent(name: str, given: Given, type_name: str, *, binary: bool = False) -> Long:
    """A value as a parameter."""

    def run(connection: psycopg.Connection[Any], value: Any) -> None:
        with connection.transaction(), connection.cursor(binary=binary) as cursor:
            cursor.execute(f'CREATE TABLE IF NOT EXISTS "of {type_name}" (v {type_name})')
            placeholder = "%b" if binary else "%t"
            cursor.execute(f'INSERT INTO "of {type_name}" VALUES ({placeholder}::{type_name})', (value,))

    return Long(name, run, prepare=lambda _: given())


def _copied(name: str, given: Given, type_name: str, form: str) -> Long:
    """A value as COPY's stream."""

    def run(connection: psycopg.Connection[Any], value: Any) -> None:
        with connection.transaction(force_rollback=True), connection.cursor() as cursor:
            cursor.execute(f"CREATE TABLE copied_value (v {type_name})")
            with cursor.copy(f"COPY copied_value FROM STDIN (FORMAT {form})") as copy:
                for start in range(0, len(value), CHUNK):
                    copy.write(value[start : start + CHUNK])

    return Long(name, run, prepare=lambda _: given())


def _read(statement: str, *, binary: bool = False) -> Run:
    """Rows that the client drops as they come."""

    def run(connection: psycopg.Connection[Any], _: Any) -> None:
        with connection.cursor(binary=binary) as cursor:
            cursor.execute(statement)
            cursor.fetchall()

    return run


def _unloaded(statement: str) -> Run:
    """COPY to the client."""

    def run(connection: psycopg.Connection[Any], _: Any) -> None:
        with connection.cursor() as cursor, cursor.copy(statement) as copy:
            for _piece in copy:
                pass

    return run


def _called(statement: str) -> Run:
    """The same by gRPC, with the value that was prepared, if any."""

    def run(connection: psycopg.Connection[Any], value: Any) -> None:
        given = [] if value is None else [pb.Value(string_value=value)]
        request = pb.ExecuteQueryRequest(sql=statement, parameters=given, max_result_bytes=64 << 20)
        with grpc.insecure_channel(f"{connection.info.host}:{connection.info.port}", OPTIONS) as channel:
            DatabaseServiceStub(channel).ExecuteQuery(request)

    return run


def _stored(size: int, connection: psycopg.Connection[Any]) -> None:
    connection.execute(f"DROP TABLE IF EXISTS stored_{size}; CREATE TABLE stored_{size} (id int PRIMARY KEY, v text)")
    connection.execute(f"INSERT INTO stored_{size} VALUES (0, %s)", (text(size),))


def _ways(size: int) -> list[Long]:
    """A value of that size on each way in and out."""
    table, sent = f"stored_{size}", min(size, REQUEST_BYTES)
    ways = [
        _sent("text in", partial(text, size), "text"),
        _sent("text in, not ASCII", partial(wide_text, size), "text"),
        _sent("bytea in, binary", partial(data, size), "bytea", binary=True),
        _sent("jsonb in", partial(document, size), "jsonb"),
        _sent("int[] in", partial(numbers, size), "int[]"),
        Long("literal in", lambda connection, value: connection.execute(value), prepare=lambda _: f"SELECT length('{text(size)}')"),
        _copied("COPY in, CSV", lambda: b'"' + text(size).encode() + b'"\n', "text", "csv"),
        Long("text out", _read(f"SELECT v FROM {table}"), (table,)),
        Long("COPY out", _unloaded(f"COPY {table} TO STDOUT"), (table,)),
        Long("UPDATE", sql(f"UPDATE {table} SET v = v || 'x'"), (table,)),
        Long(f"gRPC, {sent // PROMISED} MB in", _called(f"INSERT INTO {table} VALUES (1, $1)"), (table,), prepare=lambda _: text(sent)),
        Long("gRPC out", _called(f"SELECT v FROM {table} WHERE id = 0"), (table,)),
    ]  # fmt: skip
    return [replace(long, name=f"{size // PROMISED} MB: {long.name}", beyond=size > PROMISED) for long in ways]


def _cancelled(name: str, expression: str) -> Long:
    """Work on a stored value that goes on until it is cancelled."""
    table = f"stored_{BEYOND}"
    statement = f"SELECT count({expression}) FROM {table}, generate_series(1, 1000) g WHERE id = 0"
    return Long(f"{BEYOND // PROMISED} MB: cancel of {name}", sql(statement), (table,), beyond=True, cancelled=True)


SETUP = {f"stored_{size}": partial(_stored, size) for size in (PROMISED, BEYOND)}

STATEMENTS = [
    *_ways(PROMISED),
    *_ways(BEYOND),
    _cancelled("copies", "reverse(substr(v, g))"),
    _cancelled("regexp_replace", "regexp_replace(v, '[aeiou]', g::text, 'g')"),
    _cancelled("string_to_array", "string_to_array(v, ' ', g::text)"),
]
