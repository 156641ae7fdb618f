"""Serves a node's HTTP port: Prometheus metrics, health probes, and the web console with its JSON API.

If the node has a certificate, the same port also serves HTTPS.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Awaitable, Callable, Sequence
from importlib.resources import files
from math import inf
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec
from aiohttp import web

from shardforge.errors import DatabaseError, NetworkError, QueryError
from shardforge.server.authentication import origin_of
from shardforge.server.grpc.gateway import Gateway
from shardforge.server.listener import Choice, Listener
from shardforge.server.lobby import PLAIN_BYTES, TLS_BYTES, Kind, Ticket
from shardforge.server.web.connection import Connection, connection_of
from shardforge.server.web.ranking import Selection
from shardforge.server.web.views import Members, Signal, Views
from shardforge.server.web.visitors import Credentials, Visitor, Visitors
from shardforge.sql.session.process import Origin
from shardforge.telemetry.statement_metrics import Identity

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

WATCHED_SECONDS: Final = 30.0
SILENCE_SECONDS: Final = 10.0
HEADER_SECONDS: Final = 75.0
"""The timeout for a complete request header, counted from the start of the connection or its last response."""
BODY_SECONDS: Final = 10.0
"""The timeout for a request body. After the response, any remainder is discarded for up to the same time."""
REQUEST_BYTES_MAX: Final = 16 * 1024
HEADERS: Final = {
    "Content-Security-Policy": "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "Cross-Origin-Resource-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cache-Control": "no-store",
}
_TYPES: Final = {"js": "text/javascript", "css": "text/css", "html": "text/html", "svg": "image/svg+xml"}
_STATUSES: Final = {"28": 401, "42501": 403, "08": 503, "53": 503, "57": 503, "XX": 500}
"""The HTTP status for each SQLSTATE or SQLSTATE class."""

# Otherwise a client that sends invalid HTTP could fill the log with tracebacks.
logging.getLogger("shardforge.http").setLevel(logging.CRITICAL)
log = logging.getLogger("shardforge.console")


class Site:
    """One node's HTTP server.

    `metrics` renders the metrics for an Accept header and a list of names, and may block. `why_not_caught_up` describes
    what the node's replicas lack, or returns "" if they are caught up.
    """

    def __init__(
        self,
        gateway: Gateway,
        metrics: Callable[[str, Sequence[str]], tuple[bytes, str]],
        why_not_caught_up: Callable[[], str],
        members: Callable[[], Members],
    ) -> None:
        self._why_not_caught_up = why_not_caught_up
        self.port = 0
        self._sessions = gateway.sessions
        self._metrics = metrics
        self._visitors = Visitors(gateway.sessions, gateway.blocking)
        self.views = Views(gateway.sessions, gateway.cluster, members)
        self._probed_at = -inf
        self._tls: ssl.SSLContext | None = None
        self._listener = Listener(self, gateway.sessions.lobby, SILENCE_SECONDS)
        self._scraping = asyncio.Lock()
        static = files(__package__).joinpath("static").iterdir()
        self._files = {file.name: file.read_bytes() for file in static if file.name.rpartition(".")[2] in _TYPES}
        app = web.Application(middlewares=[_charged, _guarded], client_max_size=REQUEST_BYTES_MAX)
        app.add_routes(
            [
                web.get("/", self._front_page),
                web.get("/metrics", self._scrape),
                web.get("/metrics/", self._scrape),
                web.get("/livez", self._live),
                web.get("/readyz", self._ready),
                web.get("/safez", self._safe),
                web.get("/static/{name}", self._static),
                web.post("/api/login", self._log_in),
                web.post("/api/logout", self._log_out),
                web.post("/api/plan", self._plan),
                web.post("/api/signal", self._signal),
                web.post("/api/tenants", self._tenants),
                web.get("/api/statements", self._statements),
                web.get("/api/overview", self._overview),
                web.get("/api/backups", self._backups),
                web.get("/api/{view:rates|sessions}", self._view),
            ]
        )
        quiet = logging.getLogger("shardforge.http")
        self._runner = web.AppRunner(
            app,
            access_log=None,
            logger=quiet,
            shutdown_timeout=0.1,
            keepalive_timeout=HEADER_SECONDS,
            lingering_time=BODY_SECONDS,
            auto_decompress=False,  # the memory budget counts only the bytes received
        )

    def use_tls(self, tls: ssl.SSLContext | None) -> None:
        """Use this certificate for new connections."""
        self._tls = tls

    def choose(self, said: bytes) -> Choice | None:
        """Choose between HTTP and HTTPS for a new connection, by its first byte."""
        if said[:1] != b"\x16":
            return Choice(Kind.HTTP, self._connection, PLAIN_BYTES)
        return None if self._tls is None else Choice(Kind.HTTP, self._connection, TLS_BYTES, self._tls)

    def _connection(self, ticket: Ticket) -> Connection:
        assert self._runner.server is not None, "it listens"
        return Connection(self._runner.server(), ticket)

    async def listen(self, host: str, port: int) -> None:
        """Start accepting connections. Raises NetworkError."""
        if self._runner.server is None:
            await self._runner.setup()
        try:
            _, self.port = await self._listener.listen(host, port)
        except OSError as error:
            raise NetworkError(
                f"cannot listen on {host}:{port} for metrics: {error.strerror or error}",
                "08006",
                hint="Choose another port with --metrics-port, or 0 for none.",
            ) from error

    async def close(self) -> None:
        """Close all connections."""
        self._listener.close()
        await self._listener.abort()
        await self._runner.cleanup()

    # ---- for programs ----------------------------------------------------------------------------

    @property
    def is_watched(self) -> bool:
        """Whether the readiness probe has been called recently."""
        return asyncio.get_running_loop().time() - self._probed_at < WATCHED_SECONDS

    async def _live(self, _: web.Request) -> web.Response:
        """Report that the event loop responds.

        Nothing else is checked, as a restart would not help a partitioned node.
        """
        return web.Response(text="live\n")

    async def _ready(self, request: web.Request) -> web.Response:
        """Report whether the node is ready. With `?safe`, which the Helm chart uses, this is equivalent to `/safez`."""
        return await self._safe(request) if "safe" in request.query else self._readiness()

    def _readiness(self) -> web.Response:
        self._probed_at = asyncio.get_running_loop().time()
        if self._sessions.ready:
            return web.Response(text="ready\n")
        why = "is stopping" if self._sessions.stopping else "cannot reach a majority of its cluster"
        reason = self._sessions.refusal() or self._sessions.sickness()
        return web.Response(status=503, text=f"not ready: {reason or f'this node {why}'}\n")

    async def _safe(self, _: web.Request) -> web.Response:
        """Succeed if the node is ready and its replicas are caught up."""
        response = self._readiness()
        if self._sessions.ready and (reason := self._why_not_caught_up()):
            return web.Response(status=503, text=f"not ready: {reason}\n")
        return response

    async def _scrape(self, request: web.Request) -> web.Response:
        accepted, names = request.headers.get("Accept", ""), request.query.getall("name[]", [])
        async with self._scraping:  # a flood of scrapes must not take all threads
            connection_of(request)  # raises if the connection was evicted during the wait
            body, content_type = await asyncio.to_thread(self._metrics, accepted, names)
        response = web.Response(body=body, headers={"Content-Type": content_type})
        response.enable_compression()
        return response

    # ---- for browsers ----------------------------------------------------------------------------

    async def _front_page(self, request: web.Request) -> web.Response:
        if "text/html" not in request.headers.get("Accept", ""):
            return await self._scrape(request)  # a scraper may be configured without a path
        if self._sessions.config.security.tls_required and not request.secure:
            raise web.HTTPFound(request.url.with_scheme("https"))
        return self._file("index.html")

    async def _static(self, request: web.Request) -> web.Response:
        return self._file(request.match_info["name"])

    def _file(self, name: str) -> web.Response:
        if name not in self._files:
            raise web.HTTPNotFound
        return web.Response(body=self._files[name], content_type=_TYPES[name.rpartition(".")[2]], charset="utf-8")

    async def _log_in(self, request: web.Request) -> web.Response:
        credentials = await _body(request, Credentials)
        token = await self._visitors.log_in(
            _origin(request), credentials, request.url.host or "", connection_of(request).ticket
        )
        return _json({"token": token})

    async def _log_out(self, request: web.Request) -> web.Response:
        self._visitors.log_out(_token(request))
        return _json({})

    async def _visitor(self, request: web.Request) -> Visitor:
        return await self._visitors.known(_token(request), _origin(request))

    async def _view(self, request: web.Request) -> web.Response:
        visitor = await self._visitor(request)
        return await self._cluster_response(visitor, getattr(self.views, request.match_info["view"])(visitor))

    async def _cluster_response(self, visitor: Visitor, view: Awaitable[Any]) -> web.Response:
        found, missing = await self.views.with_missing(visitor, view)
        response = _json(found)
        response.headers["Missing-Nodes"] = ",".join(map(str, missing))
        return response

    async def _overview(self, request: web.Request) -> web.Response:
        visitor = await self._visitors.known(_token(request), _origin(request), for_status=True)
        return _json(await self.views.overview(visitor))

    async def _backups(self, request: web.Request) -> web.Response:
        return _json(await self.views.backups(await self._visitor(request)))

    async def _tenants(self, request: web.Request) -> web.Response:
        return _json(await self.views.tenants(await self._visitor(request)))

    async def _statements(self, request: web.Request) -> web.Response:
        visitor = await self._visitor(request)
        try:
            selection = msgspec.convert(dict(request.query), Selection, strict=False)
        except msgspec.ValidationError as error:
            raise QueryError(f"the request cannot be read: {error}", "22023") from None
        return await self._cluster_response(visitor, self.views.statements(visitor, selection))

    async def _plan(self, request: web.Request) -> web.Response:
        visitor = await self._visitor(request)
        user, database, query_id = await _body(request, tuple[str, str, int])
        return _json(await self.views.plan(visitor, Identity(user, database, query_id)))

    async def _signal(self, request: web.Request) -> web.Response:
        visitor = await self._visitor(request)
        return _json(await self.views.signal(visitor, await _body(request, Signal)))


@web.middleware
async def _charged(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Run the handler, then charge the connection's memory budget for the response instead of the request."""
    connection, size = connection_of(request), 0
    connection.ticket.advance()
    try:
        with connection.ticket.delayed():
            response = await handler(request)
        if isinstance(response, web.Response) and isinstance(response.body, bytes):
            size = len(response.body)
    finally:
        fits = connection.answer(request, size)
    if not fits:
        raise web.HTTPServiceUnavailable(text="too many connections are waiting to log in\n")
    return response


@web.middleware
async def _guarded(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Refuse cross-site requests, and return errors as JSON."""
    try:
        sender = request.headers.get("Origin")
        if sender is not None and request.path.startswith("/api/") and urlsplit(sender).netloc != request.host:
            raise QueryError("a page of another site cannot use the console", "42501")
        response = await handler(request)
    except DatabaseError as error:
        status = _STATUSES.get(error.sqlstate, _STATUSES.get(error.sqlstate[:2], 400))
        response = _json({"error": error.message, "hint": error.hint, "sqlstate": error.sqlstate}, status)
    except web.HTTPException, ConnectionError:
        raise
    except ValueError:  # a malformed address in a header
        raise web.HTTPBadRequest from None
    except Exception:
        log.exception("a request failed with an internal error")
        response = _json({"error": "internal error; see system.log", "hint": "", "sqlstate": "XX000"}, 500)
    response.headers.update(HEADERS)
    return response


def _json(value: Any, status: int = 200) -> web.Response:
    return web.Response(body=msgspec.json.encode(value), status=status, content_type="application/json")


async def _body[T](request: web.Request, kind: type[T]) -> T:
    """Decode a JSON body. Other content types are refused, because another site's HTML form could send them.

    A number may be sent as a string, because JavaScript's numbers have only 53 bits.
    """
    if request.content_type != "application/json":
        raise QueryError("a request must be JSON", "22023")
    try:
        async with asyncio.timeout(BODY_SECONDS):
            body = await request.read()
        return msgspec.json.decode(body, type=kind, strict=False)
    except TimeoutError:
        raise web.HTTPRequestTimeout from None
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError, web.RequestPayloadError) as error:
        raise QueryError(f"the request cannot be read: {error}", "22023") from None


def _token(request: web.Request) -> str:
    return request.headers.get("Authorization", "").removeprefix("Bearer ")


def _origin(request: web.Request) -> Origin:
    origin = None if request.transport is None else origin_of(request.transport, tls=request.secure)
    if origin is None:
        raise NetworkError("the connection is being closed", "08006")
    return origin
