"""Starts a node, tries each of its ways in as each kind of caller, and prints the outcomes as JSON.

It needs a new network namespace. It also runs with release 0.6.0, so what that lacks is imported where it is used.
"""

from __future__ import annotations

import asyncio
import base64
import gc
import json
import os
import random
import re
import struct
import subprocess
import sys
from collections import defaultdict
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

import aiohttp
import asyncpg
import grpc
import msgspec

from shardforge import __version__
from shardforge.config import Config
from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.node.membership.join import JoinRequest
from shardforge.rpc.calls import pack
from shardforge.server import authentication
from shardforge.server.grpc.service import Service
from shardforge.server.peer.codec import Hello
from shardforge.server.peer.opening import dial
from shardforge.server.peer.outgoing import Peer
from shardforge.v1 import database_pb2 as pb

LOOPBACK, HERE, ELSEWHERE = "127.0.0.1", "192.0.2.1", "192.0.2.2"
PORT, WAITING_PORT, UNUSED_PORT, METRICS_PORT = 5432, 5433, 5434, 8432
SERVICE = "/shardforge.v1.DatabaseService/"
SUPERUSER = "shardforge"
SECONDS_MAX = 60
REFUSALS = ("28000", "28P01", "42501")
UNREADABLE = b"\xc1" + b"\xff" * 9
"""Neither MessagePack nor protobuf, so an admitted call that takes an argument fails at once."""
NOT_ABOUT_ACCESS = ("08P01", "22023", "55000", "F0000")
"""The errors of admitted calls. Any other is printed in place of an outcome."""
CANCEL_REQUEST = 80877102
TCP_LISTEN = "0A"


class Caller(NamedTuple):
    """A column of the table."""

    name: str
    host: str
    user: str = SUPERUSER
    password: str = ""
    key: str = ""


def make_network():
    """Connections to HERE come from ELSEWHERE, so the node takes them for another machine's."""
    assert not subprocess.check_output(["ip", "-oneline", "address", "show", "up"]), "this is no new namespace"
    for command in (
        "link set lo up",
        f"address add {HERE}/32 dev lo",
        f"address add {ELSEWHERE}/32 dev lo",
        f"route replace local {HERE} dev lo src {ELSEWHERE} table local",
    ):
        subprocess.run(["ip", *command.split()], check=True)


def outcome_of(sqlstate):
    return "no" if sqlstate in REFUSALS else "yes" if sqlstate in NOT_ABOUT_ACCESS else sqlstate


async def tried(attempt, caller):
    """The cell of one way for one caller. An attempt that returns nothing has been admitted."""
    try:
        async with asyncio.timeout(SECONDS_MAX):
            return await attempt(caller) or "yes"
    except (DatabaseError, asyncpg.PostgresError) as error:
        return outcome_of(error.sqlstate)
    except grpc.aio.AioRpcError as error:
        return outcome_of(error.trailing_metadata().get("sqlstate", error.code().name))


# ---- SQL ---------------------------------------------------------------------------------------------


@asynccontextmanager
async def session_of(caller, **settings):
    given = {"user": caller.user, "password": caller.password or "a guess", "database": "shardforge", "ssl": False}
    session = await asyncpg.connect(host=caller.host, port=PORT, server_settings=settings, **given)
    try:
        yield session
    finally:
        await session.close()


async def execute(sql, caller, **settings):
    async with session_of(caller, **settings) as session:
        await session.execute(sql)


async def cancel(owner, caller):
    """Send a cancel request that has the right process and a wrong key."""
    async with session_of(owner) as holder, session_of(owner) as waiter:
        await holder.execute("SELECT pg_advisory_lock(1)")
        waiting = asyncio.create_task(waiter.execute("SELECT pg_advisory_lock(1)"))
        while not await holder.fetchval("SELECT count(*) FROM pg_locks WHERE NOT granted"):  # noqa: ASYNC110
            await asyncio.sleep(0.005)
        reader, writer = await asyncio.open_connection(caller.host, PORT)
        writer.write(struct.pack("!IIII", 16, CANCEL_REQUEST, waiter.get_server_pid(), 0))
        await reader.read()
        writer.close()
        await holder.execute("SELECT pg_advisory_unlock(1)")
        try:
            await waiting
        except asyncpg.QueryCanceledError:
            return "yes"
        return "no"


def sql_ways(owner, folder):
    (folder / "read").write_text("1\n")
    return {
        "login": partial(execute, "SELECT 1"),
        "replication": partial(execute, "IDENTIFY_SYSTEM", replication="database"),
        "read file": partial(execute, f"COPY public.note FROM '{folder / 'read'}'"),
        "write file": partial(execute, f"COPY public.note TO '{folder / 'written'}'"),
        "cancel without the key": partial(cancel, owner),
    }


# ---- gRPC --------------------------------------------------------------------------------------------


def channel_of(caller):
    return grpc.aio.insecure_channel(f"{caller.host}:{PORT}", [("grpc.enable_http_proxy", 0)])


async def call(path, caller):
    credentials = base64.b64encode(f"{caller.user}:{caller.password}".encode()).decode()
    metadata = [("authorization", f"Basic {credentials}")] if caller.password else []
    async with channel_of(caller) as channel:
        await channel.unary_stream(path)(UNREADABLE, metadata=metadata).read()


async def log_in(caller):
    from shardforge.client.scram import Exchange

    exchange = Exchange(caller.password or "a guess")
    request = pb.LogInRequest(user=caller.user, accepts_trust=True, client_first=exchange.first)
    async with channel_of(caller) as channel:
        step = channel.unary_unary(f"{SERVICE}LogIn", pb.LogInRequest.SerializeToString, pb.LogInResponse.FromString)
        answer = await step(request)
        if not answer.token:
            request.nonce, request.client_final = answer.nonce, exchange.final(answer.server_first)
            answer = await step(request)
    return "yes" if answer.token else "no"


def grpc_ways():
    [service] = [one for one in gc.get_objects() if type(one) is Service]
    declared = [SERVICE + method.name for method in pb.DESCRIPTOR.services_by_name["DatabaseService"].methods]
    return {
        path.removeprefix(SERVICE).rpartition(".")[2]: log_in if path == f"{SERVICE}LogIn" else partial(call, path)
        for path in (*declared, *getattr(service, "_methods", ()))
    }


# ---- the nodes' protocol -----------------------------------------------------------------------------


async def ask(method, body, caller, port=PORT):
    """Unlike a node or a command, this goes on when the other side has not proved the caller's key."""

    async def connect(node, address):
        return (await dial(address, node, Hello("", 0), None, caller.key)).handshake

    peer = Peer(0, f"{caller.host}:{port}", connect, random.Random(1))
    try:
        await peer.call(method, body, SECONDS_MAX)
    except DatabaseError as error:
        if "does not answer" in error.message:
            return "unknown method"
        raise peer.failure or error from None
    finally:
        peer.close()


async def connect_as_member(node, caller):
    hello = Hello(node.network.cluster_id, 2)
    (await dial(f"{caller.host}:{PORT}", node.id, hello, None, caller.key)).handshake.transport.close()


async def ask_each(methods, caller):
    outcomes = {method: await tried(partial(ask, method, UNREADABLE), caller) for method in methods}
    assert outcomes
    return ", ".join(f"{method}: {outcome}" for method, outcome in outcomes.items() if outcome != "no") or "no"


async def invite(waiting, caller):
    """The member's address is malformed, so an admitted invitation leads nowhere."""
    from shardforge.node.membership.invitation import Invitation

    invitation = Invitation(f"{HERE}:{WAITING_PORT}", member="::::").signed(caller.key, waiting.network.claims.run)
    return await ask("join.invite", pack(invitation), caller, WAITING_PORT)


def peer_ways(node, waiting):
    handlers = node.network._handlers
    open_methods = {*handlers.of_strangers, *(waiting.network._handlers.of_strangers if waiting else ())}
    others = [method.decode() for method in handlers.of_members if method not in open_methods]
    # The cluster dials this address only after the check of access, and finds nobody there.
    newcomer = JoinRequest("token", f"{LOOPBACK}:{UNUSED_PORT}", __version__, takes_key=True, run="nobody")
    ways = {method.decode(): partial(ask, method.decode(), UNREADABLE) for method in open_methods}
    ways["join"] = partial(ask, "join", pack(newcomer))
    if waiting:
        ways["join.invite"] = partial(invite, waiting)
    return ways | {
        "connect as a member": partial(connect_as_member, node),
        "any other method without a member's connection": partial(ask_each, others),
    }


# ---- HTTP --------------------------------------------------------------------------------------------


async def request(method, path, caller):
    async with aiohttp.ClientSession(f"http://{caller.host}:{METRICS_PORT}") as browser:
        form = {"user": caller.user, "password": caller.password}
        async with browser.post("/api/login", json=form) as response:
            token = (await response.json()).get("token", "")
        given = {"json": form} if method == "POST" else {}
        async with browser.request(method, path, headers={"Authorization": f"Bearer {token}"}, **given) as response:
            answers = {200: "yes", 400: "yes", 401: "no", 403: "no"}
            is_unready = (await response.text()).startswith("not ready")
            return "yes" if is_unready else answers.get(response.status, str(response.status))


def http_ways(node):
    ways = {}
    for route in node._monitoring.site._runner.app.router.routes():
        info, path = route.resource.get_info(), route.resource.canonical
        choice = "pattern" in info and re.search(r"\(\?P<(\w+)>([\w|]+)\)", info["pattern"].pattern)
        method = "GET" if route.method == "HEAD" else route.method
        for one in [path.format(**{choice[1]: word}) for word in choice[2].split("|")] if choice else [path]:
            ways[f"{method} {one}"] = partial(request, method, re.sub("{.*}", "index.html", one))
    return ways


# ---- sockets and files -------------------------------------------------------------------------------


async def knock(port, caller):
    (await asyncio.open_connection(caller.host, port))[1].close()


async def by_modes(path, caller):
    """Whether another user of the machine may enter a folder. No other caller has an account there."""
    if caller.name not in ("First", "Local"):
        return "-"
    return "yes" if path.stat().st_mode & 0o077 else "no"


async def unknown_socket(_caller):
    return "it listens"


def sockets_of(*kinds):
    """The kernel's rows of this namespace."""
    tables = [Path("/proc/self/net", kind) for kind in kinds]
    return [line.split() for table in tables if table.exists() for line in table.read_text().splitlines()[1:]]


def socket_ways():
    names, ways = {PORT: "node's port", WAITING_PORT: "node's port", METRICS_PORT: "metrics port"}, {}
    for row in [row for row in sockets_of("tcp", "tcp6") if row[3] == TCP_LISTEN] + sockets_of("udp", "udp6"):
        port = int(row[1].partition(":")[2], 16)
        ways[names.get(port, f"port {port}")] = partial(knock, port) if port in names else unknown_socket
    for path in {row[7] for row in sockets_of("unix") if row[7:]}:
        if (folder := Path(path).parent.resolve()).name.startswith("shardforge-grpc-"):
            ways["gRPC's Unix socket"] = partial(by_modes, folder)
        else:
            ways[path] = unknown_socket
    return ways


# ---- the run -----------------------------------------------------------------------------------------


async def until(holds):
    async with asyncio.timeout(SECONDS_MAX):
        while not holds():  # noqa: ASYNC110 - a condition inside the node
            await asyncio.sleep(0.01)


def config_of(data, port, **cluster):
    config = Config()
    return replace(
        config, cluster=replace(config.cluster, data_directory=str(data), bind_address=f"0.0.0.0:{port}", **cluster)
    )


async def rotate(node):
    """Return the key before a rotation, and after it. A release without rotations has only one."""
    await until(lambda: node.controller is not None and node.sessions.serves and node.network._key.required)
    former, goal, done = node.network._key.secret, 0, "key.rotate" not in node.network._operations
    while not done:
        await asyncio.sleep(0.05)
        goal, done, _ = msgspec.msgpack.decode(await node.network.operate("key.rotate", pack(goal)))
    return former, node.network._key.secret


@asynccontextmanager
async def waiting_node(folder, key):
    """A node that waits to be joined answers a method of its own. None in a release without such nodes."""
    if not hasattr(Config().cluster, "await_join"):
        yield None
        return
    (folder / "key").write_text(key)
    config = config_of(folder / "waiting", WAITING_PORT, await_join=True)
    node = Node(replace(config, security=replace(config.security, cluster_key_file=str(folder / "key"))))
    starting = asyncio.create_task(node.start())
    try:
        await until(lambda: hasattr(node, "network") and b"join.invite" in node.network._handlers.of_strangers)
        yield node
    finally:
        starting.cancel()
        with suppress(asyncio.CancelledError):
            await starting


async def survey(folder):
    config = config_of(folder / "data", PORT)
    node = Node(replace(config, monitoring=replace(config.monitoring, metrics_port=METRICS_PORT)))
    remote, first = Caller("Remote", HERE), Caller("First", LOOPBACK)
    owner = Caller("Superuser", LOOPBACK, password="the owner's")
    found = defaultdict(dict)

    async def try_all(*callers):
        for protocol, ways in protocols.items():
            for way, attempt in ways.items():
                cells = found[f"{protocol} {way}"]
                for caller in callers:
                    outcome = await tried(attempt, caller)
                    if cells.setdefault(caller.name, outcome) != outcome:
                        cells[caller.name] += f", then {outcome}"

    async with AsyncExitStack() as stack:
        await node.start()
        stack.push_async_callback(node.stop)
        former, key = await rotate(node)
        waiting = await stack.enter_async_context(waiting_node(folder, key))
        await execute("CREATE TABLE note (n int); GRANT ALL ON note TO PUBLIC", first)
        await tried(partial(call, f"{SERVICE}GetMetrics"), first)  # gRPC starts with its first caller
        protocols = {
            "SQL": sql_ways(owner, folder),
            "gRPC": grpc_ways(),
            "Nodes": peer_ways(node, waiting),
            "HTTP": http_ways(node),
            "Sockets": socket_ways(),
            "Files": {"data directory": partial(by_modes, folder / "data")},
        }
        await try_all(remote, first)
        await execute(f"CREATE USER ann PASSWORD 'hers'; ALTER ROLE {SUPERUSER} PASSWORD $${owner.password}$$", first)
        role = Caller("Role", LOOPBACK, "ann", "hers")
        members = Caller("Former", HERE, key=former), Caller("Member", HERE, key=key)
        await try_all(remote, Caller("Local", LOOPBACK), role, owner, *members)
    return found


if __name__ == "__main__":
    make_network()
    os.umask(0)
    authentication.WAIT_SECONDS_MAX = 0  # or each refusal would delay the next attempt
    print(json.dumps(asyncio.run(survey(Path(sys.argv[1])))))
