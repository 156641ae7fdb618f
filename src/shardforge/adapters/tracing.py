"""Exports OpenTelemetry spans for statements to an OTLP endpoint or to system.log.

Source: OpenTelemetry's OTLP exporter specification (endpoints), and its semantic conventions for database clients.
"""

from __future__ import annotations

import json
import logging
import os
from collections.abc import Callable, Sequence
from urllib.parse import urlsplit

import requests
from opentelemetry.context import Context
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import (
    BatchSpanProcessor,
    SimpleSpanProcessor,
    SpanExporter,
    SpanExportResult,
)
from opentelemetry.sdk.trace.sampling import ALWAYS_ON
from opentelemetry.trace import NonRecordingSpan, SpanContext, SpanKind, StatusCode, TraceFlags, set_span_in_context

from shardforge.telemetry.spans import Parent, Span

log = logging.getLogger("shardforge.trace")

_VARIABLES = ("OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")
_TRACES_PATH = "/v1/traces"


class _LogExporter(SpanExporter):
    """Writes spans to system.log."""

    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        for span in spans:
            log.info("span", extra={"fields": json.loads(span.to_json())})
        return SpanExportResult.SUCCESS


def traces_url(endpoint: str) -> str:
    """Return the URL for spans. An endpoint with a path is used as is, and any other gets the standard traces path."""
    url = endpoint if "://" in endpoint else f"http://{endpoint}"
    return url if urlsplit(url).path.strip("/") else url.rstrip("/") + _TRACES_PATH


def _exporter(endpoint: str) -> SpanExporter | None:
    """Return an exporter for `endpoint` or for OpenTelemetry's environment variables, or None if neither is set."""
    if not endpoint and not any(os.environ.get(name) for name in _VARIABLES):
        return None
    session = requests.Session()
    session.trust_env = False  # otherwise http_proxy would receive the spans and the collector's credentials
    return OTLPSpanExporter(endpoint=traces_url(endpoint) if endpoint else None, session=session)


def _context(parent: Parent | None) -> Context:
    if parent is None:
        return Context()
    caller = SpanContext(*parent, is_remote=True, trace_flags=TraceFlags(TraceFlags.SAMPLED))
    return set_span_in_context(NonRecordingSpan(caller), Context())


def start_tracing(node_name: str, endpoint: str) -> tuple[Callable[[Span], None], Callable[[], None]]:
    """Return two functions: one records a finished statement as a span, and the other flushes and shuts down."""
    provider = TracerProvider(
        ALWAYS_ON,  # the caller samples, because in the SDK even a dropped span costs as much as a point read
        Resource.create({"service.name": "shardforge", "service.instance.id": node_name}),
    )
    exporter = _exporter(endpoint)
    provider.add_span_processor(
        SimpleSpanProcessor(_LogExporter()) if exporter is None else BatchSpanProcessor(exporter)
    )
    tracer = provider.get_tracer("shardforge")

    def record(ended: Span) -> None:
        kind, statement, start_ns, end_ns, sqlstate, parent = ended
        attributes = {
            "db.system.name": "shardforge",
            "db.operation.name": kind,
            "db.query.text": statement,
        }
        if sqlstate:
            attributes |= {"error.type": sqlstate, "db.response.status_code": sqlstate}
        span = tracer.start_span(
            f"statement {kind}", _context(parent), SpanKind.SERVER, attributes, start_time=start_ns
        )
        if sqlstate:
            span.set_status(StatusCode.ERROR)
        span.end(end_time=end_ns)

    return record, provider.shutdown
