"""What a collector gets: every statement, without what it says about people, at the path where it listens."""

from __future__ import annotations

import gzip
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from shardforge.adapters.tracing import start_tracing, traces_url
from shardforge.node import Node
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
        node.sessions.log.record_span, stop = start_tracing("1", "" if by_environment else address)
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
