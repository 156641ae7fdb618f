"""Passwords over gRPC: SCRAM and its tokens, servers that are false or old, and where Basic is accepted."""

import asyncio
import base64
import ssl
from contextlib import asynccontextmanager
from dataclasses import replace

import aiohttp
import grpc
import pytest

from shardforge.client import connect, connect_async
from shardforge.client.calls import RENEWALS_MAX, Target
from shardforge.client.scram import Exchange
from shardforge.server import cleartext
from shardforge.server.failed_logins import FailedLogins
from shardforge.server.grpc import login, service
from shardforge.server.grpc.connection import Connection
from shardforge.server.grpc.login import Authenticator
from shardforge.v1 import database_pb2 as pb
from shardforge.v1 import database_pb2_grpc as pb_grpc
from shardforge.versions import ClusterVersion
from tests.grpc_node import failure, gateway_of
from tests.grpc_sql import result_of
from tests.inprocess import MEMORY, run_each, running_node, session_of
from tests.peers import Authority, until
from tests.unit.server.test_web import WATCHED, Tab

PASSWORD = "correct-horse-battery"
QUERY = pb.ExecuteQueryRequest(sql="SELECT 1", database="shardforge")
BASIC = (("authorization", "Basic " + base64.b64encode(f"ann:{PASSWORD}".encode()).decode()),)


@asynccontextmanager
async def guarded(config=MEMORY, **security):
    """A node that asks everybody for a password, and a session that needs none."""
    security = replace(config.security, authentication="scram-sha-256", password=PASSWORD, **security)
    async with running_node(replace(config, security=security)) as node:
        session = session_of(node)
        await run_each(session, f"CREATE ROLE ann LOGIN PASSWORD '{PASSWORD}'")
        yield node, session
        await session.close()


def ann_at(address, password=PASSWORD, **options):
    return connect_async(address, user="ann", password=password, database="shardforge", **options)


async def ask(client, sql="SELECT 1"):
    """The rows of a statement that the client sends over gRPC, with its token."""
    request = pb.ExecuteQueryRequest(sql=sql, database="shardforge")
    return result_of((await client.call("ExecuteQuery", request, None)).result).rows


def channel_to(node):
    return grpc.aio.insecure_channel(node.advertised, [("grpc.use_local_subchannel_pool", 1)])


async def refusal(call):
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await call
    return raised.value.details()


async def proof_for(stub):
    exchange = Exchange(PASSWORD)
    request = pb.LogInRequest(user="ann", client_first=exchange.first)
    challenge = await stub.LogIn(request)
    request.client_final, request.nonce = exchange.final(challenge.server_first), challenge.nonce
    return request


def counted(monkeypatch, owner, name):
    calls, function = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *given: calls.append(given) or function(*given))
    return calls


async def test_neither_client_sends_the_password(monkeypatch):
    received = counted(monkeypatch, Connection, "data_received")

    def plain():
        with connect(node.advertised, password=PASSWORD) as client:
            return client.status()["nodes"], client.execute("SELECT 1").rows

    async with guarded() as (node, _), ann_at(node.advertised) as client:
        assert (await ask(client, "SELECT system_user")) == [("scram-sha-256:ann",)]
        assert all(await asyncio.to_thread(plain))
    traffic = b"".join(data for _, data in received)
    assert b"SELECT system_user" in traffic
    for secret in (PASSWORD, f"ann:{PASSWORD}", f"shardforge:{PASSWORD}"):
        assert secret.encode() not in traffic
        assert base64.b64encode(secret.encode()) not in traffic


@pytest.mark.parametrize(
    ("user", "password"), [("a:b,c=d", "tab\there"), ("\u00e4", "\u2168\u00ad"), ("x", "\u00e4\x07")]
)
async def test_names_and_passwords_may_have_any_character(user, password):
    async with guarded() as (node, session):
        await run_each(session, f"""CREATE USER "{user}" PASSWORD '{password}'""")
        async with connect_async(node.advertised, user=user, password=password, database="shardforge") as client:
            assert (await ask(client, "SELECT current_user")) == [(user,)]


async def test_a_token_is_renewed_unnoticed_after_its_time_and_on_a_new_connection(monkeypatch):
    async with guarded() as (node, session), ann_at(node.advertised) as client:
        await run_each(session, "CREATE SEQUENCE s", "GRANT ALL ON s TO ann")
        proofs, throttled = counted(monkeypatch, Authenticator, "_judge"), counted(monkeypatch, FailedLogins, "pause")

        async def draw(padding=0):
            return (await ask(client, "SELECT nextval('s')" + " " * padding))[0][0]

        assert (await draw(), await draw(), len(proofs)) == (1, 2, 1)
        (connection,) = gateway_of(node)._logged_in
        late = node.sessions.clock.monotonic_ns() + int(login.TOKEN_SECONDS * 1e9)
        connection.signer._clock = type("Late", (), {"monotonic_ns": lambda _: late})()
        assert (await draw(padding=1 << 20), len(proofs), len(throttled)) == (3, 2, 1)
        states, (route,) = [], client._channels._routes
        route.channel.subscribe(states.append)
        connection.pipe.abort()
        await until(lambda: grpc.ChannelConnectivity.IDLE in states)
        route.channel.unsubscribe(states.append)
        assert sorted(await asyncio.gather(*[draw() for _ in range(5)])) == [4, 5, 6, 7, 8]
        assert node.telemetry.logins_failed_total == 0


async def test_a_superuser_whose_token_has_ended_still_gets_the_whole_status(monkeypatch):
    async with guarded() as (node, session), connect_async(node.advertised, password=PASSWORD) as client:
        redacted = counted(monkeypatch, service, "for_anybody")
        await client.status()
        await run_each(session, f"ALTER ROLE shardforge PASSWORD '{PASSWORD}'")
        await client.status()
        assert not redacted
        await run_each(session, "ALTER ROLE shardforge PASSWORD 'other'")
        assert (await failure(client.status())).sqlstate == "28P01"
        async with ann_at(node.advertised) as ann:
            assert (await ann.status())["nodes"]
        assert redacted


@pytest.mark.parametrize(
    ("statements", "sqlstate"),
    [
        (["ALTER ROLE ann PASSWORD 'other'"], "28P01"),
        (["ALTER ROLE ann PASSWORD NULL"], "28P01"),
        (["ALTER ROLE ann VALID UNTIL '2001-01-01'"], "28P01"),
        (["ALTER ROLE ann NOLOGIN"], "28000"),
        (["ALTER ROLE ann RENAME TO bob"], "28P01"),
        (["DROP ROLE ann"], "28P01"),
        (["DROP ROLE ann", "CREATE USER ann"], "28P01"),
        (["ALTER SYSTEM SET security.rules = 'host all ann all reject; host all all all trust'"], "28000"),
    ],
)
async def test_a_token_and_a_kept_connection_end_with_the_right_to_log_in(statements, sqlstate):
    async with guarded() as (node, session), ann_at(node.advertised) as client:
        await ask(client)
        await client.execute("SELECT 1")
        await run_each(session, *statements)
        assert (await failure(ask(client))).sqlstate == sqlstate
        assert node.telemetry.logins_failed_total == 1
        assert (await failure(client.execute("SELECT 1"))).sqlstate == sqlstate


async def test_a_token_or_proof_is_useless_on_another_connection_or_for_another_role():
    async with guarded() as (node, _), channel_to(node) as own, channel_to(node) as other:
        stub, thief = pb_grpc.DatabaseServiceStub(own), pb_grpc.DatabaseServiceStub(other)
        proof = await proof_for(stub)
        assert await refusal(thief.LogIn(proof)) == "the login has expired"
        token = (await stub.LogIn(proof)).token

        def query(stub, token):
            return stub.ExecuteQuery(QUERY, metadata=[("authorization", f"Bearer {token}")])

        await query(stub, token)
        assert await refusal(query(thief, token)) == "the login has expired"
        text = base64.b64decode(token).decode()
        for forged in (text.replace("ann", "shardforge"), "ann:", "ann:\u00e4", "ann:7" + text[5:], "no" + text):
            assert await refusal(query(stub, base64.b64encode(forged.encode()).decode())) == "the login has expired"
        proof.client_final = b"\xff"
        assert await refusal(stub.LogIn(proof)) == "malformed SCRAM message"


async def test_a_login_stays_in_the_lobby_until_its_proof_and_reveals_no_role():
    async with guarded() as (node, _), channel_to(node) as channel:
        stub = pb_grpc.DatabaseServiceStub(channel)
        salts = []
        for user in ("nobody", "nobody", "ann"):
            challenge = await stub.LogIn(pb.LogInRequest(user=user, client_first=b"n,,n=,r=x"))
            salts.append(challenge.server_first.partition(b",")[2])
        assert (salts[0], len(salts[0])) == (salts[1], len(salts[2]))
        assert len(node.sessions.lobby) == 1
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await stub.LogIn(pb.LogInRequest(user="x" * 20_000))
        assert raised.value.trailing_metadata()["sqlstate"] == "54000"
        await stub.LogIn(await proof_for(stub))
        assert len(node.sessions.lobby) == 0


async def test_a_trusted_client_logs_in_once_the_rules_ask_for_its_password():
    async with (
        guarded(rules="host all all all trust") as (node, session),
        ann_at(node.advertised) as client,
        ann_at(node.advertised, "wrong") as wrong,
    ):
        for one in (client, wrong):
            await ask(one)
        await run_each(session, "ALTER SYSTEM SET security.rules = 'host all ann all md5; host all all all trust'")
        await ask(client)
        assert (await failure(ask(wrong))).sqlstate == "28P01"


async def test_an_empty_password_is_none_as_for_libpq(monkeypatch):
    monkeypatch.setattr(Target, "is_loopback", False)
    async with guarded(rules="host all all all trust") as (node, _), ann_at(node.advertised, "") as client:
        assert (await ask(client, "SELECT user")) == [("ann",)]


async def test_beyond_loopback_basic_and_the_console_need_tls_once_the_upgrade_is_over(monkeypatch, tmp_path):
    monkeypatch.setattr(cleartext, "is_loopback", lambda _: False)
    authority = Authority(tmp_path)
    certificate, key = authority.certificate("server")
    trust = grpc.ssl_channel_credentials(authority.path.read_bytes())
    async with (
        guarded(WATCHED, tls_certificate=str(certificate), tls_key=str(key)) as (node, _),
        channel_to(node) as plain,
        grpc.aio.secure_channel(node.advertised, trust) as secure,
        aiohttp.ClientSession(f"http://127.0.0.1:{node.http_port}") as http,
        aiohttp.ClientSession(
            f"https://127.0.0.1:{node.http_port}",
            connector=aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=authority.path)),
        ) as https,
        ann_at(node.advertised) as client,
    ):
        stub = pb_grpc.DatabaseServiceStub(plain)
        assert "only over TLS or loopback" in await refusal(stub.ExecuteQuery(QUERY, metadata=BASIC))
        assert [await Tab(one).log_in("ann", PASSWORD) for one in (http, https)] == [401, 200]
        assert node.telemetry.logins_failed_total == 2
        await pb_grpc.DatabaseServiceStub(secure).ExecuteQuery(QUERY, metadata=BASIC)
        await ask(client)
        gate = node.instance.store.coordinator.client.host.gate
        newest, gate.version = gate.version, ClusterVersion.V0_6
        await stub.ExecuteQuery(QUERY, metadata=BASIC)
        gate.version = newest


# ---- servers that are false, or old ------------------------------------------------------------------


@asynccontextmanager
async def impostor(log_in, credentials=None):
    """The address of a server that answers LogIn by `log_in`, if at all, and the credentials of its other calls."""
    seen = []

    class Service(pb_grpc.DatabaseServiceServicer):
        async def LogIn(self, request, context):  # noqa: N802
            if isinstance(log_in, grpc.StatusCode):
                await context.abort(log_in)
            return log_in(request)

        async def ExecuteQuery(self, _, context):  # noqa: N802
            seen.append(dict(context.invocation_metadata())["authorization"])
            return pb.ExecuteQueryResponse()

    server = grpc.aio.server()
    pb_grpc.add_DatabaseServiceServicer_to_server(Service(), server)
    if credentials is None:
        port = server.add_insecure_port("127.0.0.1:0")
    else:
        port = server.add_secure_port("127.0.0.1:0", credentials)
    await server.start()
    try:
        yield f"127.0.0.1:{port}", seen
    finally:
        await server.stop(0)


def challenging(template, server_final=b""):
    def log_in(request):
        if request.client_final:
            return pb.LogInResponse(server_final=server_final, token="t")
        return pb.LogInResponse(server_first=template.replace(b"NONCE", request.client_first.rpartition(b"=")[2]))

    return log_in


@pytest.mark.parametrize(
    ("log_in", "sqlstate", "words"),
    [
        (grpc.StatusCode.UNIMPLEMENTED, "28000", "only cleartext passwords"),
        (grpc.StatusCode.UNAVAILABLE, "08001", "could not connect"),
        (lambda _: pb.LogInResponse(token="t"), "28000", "has not proved"),
        (challenging(b"r=NONCEx,s=c2FsdA==,i=4096"), "28000", "has not proved"),
        (challenging(b"r=NONCEx,s=c2FsdA==,i=4096", b"v=" + base64.b64encode(bytes(32))), "28000", "has not proved"),
        (challenging(b"r=other,s=c2FsdA==,i=4096"), "28000", "has not proved"),
        (challenging(b"r=NONCEx,s=c,i=4096"), "28000", "has not proved"),
        (challenging(b"r=NONCEx,s=c2FsdA==,i=1"), "28000", "iterations"),
        (challenging(b"r=NONCEx,s=c2FsdA==,i=4000000000"), "28000", "iterations"),
    ],
)
async def test_a_false_server_gets_neither_the_password_nor_the_statement(monkeypatch, log_in, sqlstate, words):
    monkeypatch.setattr(Target, "is_loopback", log_in is grpc.StatusCode.UNIMPLEMENTED)
    async with impostor(log_in) as (address, seen), ann_at(address) as client:
        error = await failure(ask(client))
    assert (error.sqlstate, words in error.message, seen) == (sqlstate, True, [])


async def test_a_verified_node_without_scram_gets_the_password_over_tls(tmp_path):
    authority = Authority(tmp_path)
    certificate, key = authority.certificate("server")
    credentials = grpc.ssl_server_credentials([(key.read_bytes(), certificate.read_bytes())])
    async with (
        impostor(grpc.StatusCode.UNIMPLEMENTED, credentials) as (address, seen),
        ann_at(address, tls=authority.path) as client,
    ):
        await ask(client)
    assert seen == [BASIC[0][1]]


async def test_a_client_gives_up_if_its_tokens_are_never_valid(monkeypatch):
    monkeypatch.setattr(login, "TOKEN_SECONDS", 0)
    proofs = counted(monkeypatch, Authenticator, "_judge")
    async with guarded() as (node, _), ann_at(node.advertised) as client:
        assert (await failure(ask(client))).message == "the login has expired"
    assert len(proofs) == 1 + RENEWALS_MAX
