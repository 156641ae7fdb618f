"""What a collector gets: sampled statements in their callers' traces, without their constants."""

from __future__ import annotations

import gzip
import random
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import grpc
import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from shardforge.adapters.tracing import start_tracing, traces_url
from shardforge.node import Node
from shardforge.telemetry.spans import Parent, Span, Tracing
from shardforge.v1 import database_pb2 as pb
from shardforge.v1 import database_pb2_grpc as pb_grpc
from tests.grpc_node import served
from tests.wire import Wire, query, with_node


@pytest.fixture
def collector() -> Iterator[tuple[str, dict[str, list[Any]]]]:
    """A collector's address, and the spans that it got, by path."""
    found: dict[str, list[Any]] = {}

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            if self.headers.get("Content-Encoding") == "gzip":
                body = gzip.decompress(body)
            request = ExportTraceServiceRequest.FromString(body)
            spans = [span for r in request.resource_spans for scope in r.scope_spans for span in scope.spans]
            found.setdefault(self.path, []).extend(spans)
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_: Any) -> None:
            """Nothing is logged."""

    server = HTTPServer(("127.0.0.1", 0), Handler)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    yield f"http://127.0.0.1:{server.server_port}", found
    server.shutdown()
    thread.join()
    server.server_close()


@pytest.mark.parametrize("by_environment", [True, False])
def test_a_collector_gets_each_statement(
    collector: tuple[str, dict[str, list[Any]]], by_environment: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    address, found = collector
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", address if by_environment else "http://127.0.0.1:1")

    async def test(node: Node) -> None:
        record, stop = start_tracing("1", "" if by_environment else address)
        node.sessions.log.tracing = Tracing(record, 1, random.Random(0))
        async with await Wire.connect(node) as client:
            await client.ask(query("ALTER ROLE shardforge PASSWORD 'secret'"))
            await client.ask(query("SELECT 'secret'::int"))
        stop()

    with_node(test)
    (spans,) = [found.pop("/v1/traces")]
    assert not found
    good, bad = [{a.key: a.value.string_value for a in span.attributes} for span in spans]
    assert good["db.query.text"] == "ALTER ROLE shardforge PASSWORD ..."
    assert "error.type" not in good
    assert (bad["db.query.text"], bad["error.type"]) == ("SELECT ?::int", "22P02")
    assert [span.status.code for span in spans] == [0, 2]
    assert all(0 < span.start_time_unix_nano <= span.end_time_unix_nano for span in spans)


def traceparent(number: int, flags: str = "01") -> str:
    return f"00-{number:032x}-{number + 1:016x}-{flags}"


def test_a_comment_joins_the_callers_trace_and_shares_the_plan(collector: tuple[str, dict[str, list[Any]]]) -> None:
    address, found = collector

    async def test(node: Node) -> None:
        record, stop = start_tracing("1", address)
        node.sessions.log.tracing = Tracing(record, 0, random.Random(0))
        async with await Wire.connect(node) as client:
            await client.ask(query("CREATE TABLE t (id int PRIMARY KEY)"))
            await client.ask(query("SELECT id FROM t WHERE id = 0"))
            hits = node.telemetry.plan_cache_hits_total
            for number, form in enumerate(("{} /*{}*/", "{} /*{}*/;", "/*{1}*/ {0}", "{}; /*{}*/"), 1):
                comment = f"action='%2Fa',traceparent='{traceparent(number)}',tracestate='a%3Db'"
                await client.ask(query(form.format(f"SELECT id FROM t WHERE id = {number}", comment)))
            assert node.telemetry.plan_cache_hits_total == hits + 4
            await client.ask(query(f"SELECT 1 / 0 /*traceparent='{traceparent(5)}'*/"))
            await client.ask(query(f"SELECT 1 /*traceparent='{traceparent(6, '00')}'*/"))
        stop()

    with_node(test)
    ids = [(int.from_bytes(span.trace_id), int.from_bytes(span.parent_span_id)) for span in found["/v1/traces"]]
    assert ids == [(number, number + 1) for number in range(1, 6)]


@pytest.mark.parametrize("form", ["{}", "{} /* first */", "/* first */ {}", "/*/ first */ {} /*/ last */"])
def test_a_value_of_a_column_named_traceparent_stays_out_of_spans(form: str) -> None:
    statement = form.format(f"UPDATE t SET n = 1,traceparent='{traceparent(1)}'")
    tracing = Tracing(print, 0, random.Random(0))
    assert not tracing.samples(statement, "")
    assert tracing.samples(f"{statement} /*traceparent='{traceparent(2)}',tracestate='a/b*'*/", "")
    assert tracing.parent == Parent(2, 3)


async def test_the_metadata_of_a_call_joins_the_callers_trace() -> None:
    spans: list[Span] = []
    async with served() as (node, _), grpc.aio.insecure_channel(node.advertised) as channel:
        node.sessions.log.tracing = Tracing(spans.append, 0, random.Random(0))
        execute = pb_grpc.DatabaseServiceStub(channel).ExecuteQuery
        for given in (traceparent(7), traceparent(8, "00"), traceparent(0), "nonsense"):
            await execute(pb.ExecuteQueryRequest(sql="SELECT 1"), metadata=[("traceparent", given)])
        await execute(pb.ExecuteQueryRequest(sql="SELECT 1"))
    assert [span.parent for span in spans] == [Parent(7, 8)]


@pytest.mark.parametrize("ratio", [0, 0.001, 0.1, 0.5, 1])
def test_the_configured_share_of_statements_is_sampled(ratio: float) -> None:
    tracing, count = Tracing(print, ratio, random.Random(1)), 100_000
    sampled = [tracing.samples("SELECT 1", "") for _ in range(count)]
    assert sampled[0] == bool(ratio)
    assert abs(sum(sampled) - ratio * count) <= 4 * (count * ratio * (1 - ratio)) ** 0.5


@pytest.mark.parametrize(
    ("endpoint", "url"),
    [
        ("collector:4318", "http://collector:4318/v1/traces"),
        ("https://collector/", "https://collector/v1/traces"),
        ("http://collector:4318/v1/traces", "http://collector:4318/v1/traces"),
        ("https://collector/tenant/spans", "https://collector/tenant/spans"),
    ],
)
def test_an_address_of_a_collector_is_enough(endpoint: str, url: str) -> None:
    assert traces_url(endpoint) == url
