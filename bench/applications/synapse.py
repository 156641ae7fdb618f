"""Synapse, the Matrix homeserver, which sends its own SQL through psycopg2."""

from __future__ import annotations

import json
from contextlib import AbstractContextManager
from typing import Any

from bench.applications.answers import Answer, masked
from bench.applications.base import WORDS, Application

VARYING = {"access_token", "device_id", "age", "last_active_ago", "origin_server_ts", "ts"}
"""Fields that hold a token or a time."""
User = dict[str, str]
"""The answer to a registration."""


class Synapse(Application):
    """Ten users and three rooms. In a round, three users write, react, sync and read back."""

    pins = ("matrix-synapse==1.163.2", "psycopg2-binary==2.9.13")
    rounds = 6
    ctype = "C"
    prefix = "/_matrix/client"

    def configure(self, database_port: int) -> None:
        free = {"per_second": 10000, "burst_count": 10000}
        (self.home / "log.json").write_text(json.dumps({"version": 1, "root": {"level": "ERROR"}}))
        settings = {
            "server_name": "yardstick.test",
            "report_stats": False,
            "trusted_key_servers": [],
            "federation_domain_whitelist": [],
            "signing_key": "ed25519 a " + "A" * 43,
            "macaroon_secret_key": "yardstick",
            "log_config": "log.json",
            "bcrypt_rounds": 4,
            # By default a silent user goes offline after 30 s, so a slower run would get other answers.
            "presence": {"sync_online_timeout": "1h", "last_active_granularity": "1h", "idle_timeout": "2h"},
            "listeners": [
                {
                    "bind_addresses": ["127.0.0.1"],
                    "port": self.port,
                    "type": "http",
                    "resources": [{"names": ["client"]}],
                }
            ],
            "database": {
                "name": "psycopg2",
                "args": {
                    "user": "shardforge",
                    "dbname": "app",
                    "host": "127.0.0.1",
                    "port": database_port,
                    "cp_min": 5,
                    "cp_max": 10,
                },
            },
            "enable_registration": True,
            "enable_registration_without_verification": True,
            "room_list_publication_rules": [{"action": "allow"}],
            **dict.fromkeys(
                ("rc_message", "rc_registration", "rc_room_creation", "rc_user_directory", "rc_joins_per_room"), free
            ),
            "rc_joins": {"local": free},
            "rc_invites": dict.fromkeys(("per_room", "per_user", "per_issuer"), free),
        }
        (self.home / "synapse.json").write_text(json.dumps(settings))

    def migrate(self) -> None:
        self.run("update_synapse_database", "--database-config", "synapse.json", "--run-background-updates")

    def serve(self) -> AbstractContextManager[None]:
        return self.serving("/versions", "python", "-m", "synapse.app.homeserver", "-c", "synapse.json")

    def by(self, user: User, path: str, body: object = None, method: str | None = None) -> Any:
        """Ask as a user."""
        return self.ask(f"/v3{path}", body, method, user["access_token"])

    def send(self, user: User, room: str, kind: str = "m.room.message", relation: object = None) -> str:
        """Send an event to a room, and return its id."""
        content = {"msgtype": "m.text", "body": self.words(8)} | ({"m.relates_to": relation} if relation else {})
        return self.by(user, f"/rooms/{room}/send/{kind}/{self.key()}", content, "PUT")["event_id"]

    def fill(self) -> None:
        self.since: dict[str, str] = {}
        self.users = [
            self.ask(
                "/v3/register", {"username": f"user{n}", "password": "yardstick", "auth": {"type": "m.login.dummy"}}
            )
            for n in range(10)
        ]
        for user in self.users:
            self.by(user, f"/profile/{user['user_id']}/displayname", {"displayname": self.words(2)}, "PUT")
            self.by(
                user,
                "/keys/upload",
                {"one_time_keys": {f"signed_curve25519:k{n}": {"key": "x", "signatures": {}} for n in range(20)}},
            )
        self.rooms = [
            self.by(self.users[0], "/createRoom", {"name": name, "preset": "public_chat", "visibility": "public"})[
                "room_id"
            ]
            for name in WORDS[:3]
        ]
        for user in self.users[1:6]:
            for room in self.rooms:
                self.by(user, f"/join/{room}", {})
        for _ in range(60):
            self.send(self.random.choice(self.users[:6]), self.random.choice(self.rooms))

    def round(self, n: int) -> None:
        for user, other in zip(self.users[1:4], self.users[2:5], strict=True):
            room = self.random.choice(self.rooms)
            event = self.send(user, room)
            self.send(user, room, relation={"rel_type": "m.thread", "event_id": event})
            self.send(user, room, "m.reaction", {"rel_type": "m.annotation", "event_id": event, "key": "x"})
            self.by(user, f"/rooms/{room}/read_markers", {"m.fully_read": event, "m.read": event})
            synced = self.by(user, "/sync?timeout=0" + self.since.get(user["user_id"], ""))
            self.since[user["user_id"]] = "&since=" + synced["next_batch"]
            self.by(user, f"/rooms/{self.random.choice(self.rooms)}/messages?dir=b&limit=30")
            self.by(
                user, f"/sendToDevice/m.test/{self.key()}", {"messages": {other["user_id"]: {"*": {"n": n}}}}, "PUT"
            )
        guest = self.users[9]
        self.by(user, "/search", {"search_categories": {"room_events": {"search_term": self.words(1)}}})
        self.by(user, "/user_directory/search", {"search_term": self.words(1)[:3]})
        self.by(user, "/notifications")
        self.by(user, "/publicRooms")
        self.by(user, "/keys/claim", {"one_time_keys": {guest["user_id"]: {guest["device_id"]: "signed_curve25519"}}})
        if n % 3 == 0:
            room = self.by(user, "/createRoom", {"name": f"room {n}", "invite": [guest["user_id"]]})["room_id"]
            self.by(guest, f"/join/{room}", {})

    def lists(self) -> None:
        self.by(self.users[1], "/publicRooms")
        for room in self.rooms:
            self.by(self.users[1], f"/rooms/{room}/messages?dir=f&limit=100&from=t0-0")

    @staticmethod
    def comparable(answer: Answer) -> Answer:
        body = masked(answer.body, VARYING)
        match answer.url.partition("/v3")[2].partition("?")[0]:
            case "/sync":  # a room's state is a set
                rooms = body.get("rooms", {}).get("join", {})
                for room in rooms.values():
                    room["state"]["events"].sort(key=lambda event: (event["type"], event["state_key"]))
            case "/search":  # the order is by rank alone, and the page ends amid equal ranks
                found = body["search_categories"]["room_events"]
                last = min((hit["rank"] for hit in found["results"]), default=0)
                above = [hit["result"]["content"] for hit in found["results"] if hit["rank"] > last]
                found["results"] = [hit["rank"] for hit in found["results"]] + sorted(above, key=str)
            case "/notifications":  # a timer deletes those that were read, which moves the end of the page
                body = [notification for notification in body["notifications"] if not notification["read"]][:5]
            case "/publicRooms":  # rooms of one size are in the order of their random ids
                body["chunk"].sort(key=lambda room: room["name"])
            case "/keys/claim":  # a device's id is random, and any of the keys that it uploaded together may come
                body["one_time_keys"] = {
                    user: [list(keys.values()) for keys in devices.values()]
                    for user, devices in body["one_time_keys"].items()
                }
        return answer._replace(body=body)
