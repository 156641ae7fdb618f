"""What an object store answers reaches the user, and its peculiarities stop no backup. The store is a local mock."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from shardforge.backup.archive import Archive
from shardforge.backup.layout import HEADER
from shardforge.backup.place import StoredPlace
from shardforge.errors import StorageError

SKEWED = (
    b'<?xml version="1.0" encoding="UTF-8"?>\n<Error><Code>RequestTimeTooSkewed</Code>'
    b"<Message>The clocks differ.</Message><Token>secret</Token></Error>"
)


class Bucket(BaseHTTPRequestHandler):
    """As much of S3 as opening a place takes."""

    objects: dict[str, bytes]
    conditional_writes: bool
    checksums: bool | None
    """Whether an upload must have a checksum, or must have none."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        refusal = b"<Error><Key>folder/old</Key><Code>AccessDenied</Code><Message>Access Denied</Message></Error>"
        self._answer(200, b"<DeleteResult>%s</DeleteResult>" % refusal)

    def do_PUT(self) -> None:
        name, data = self.path.removeprefix("/bucket/"), self.rfile.read(int(self.headers["Content-Length"]))
        if self.checksums not in (None, "x-amz-checksum-sha256" in self.headers):
            self._answer(400, b"<Error><Code>InvalidRequest</Code></Error>")
        elif "If-None-Match" in self.headers and not self.conditional_writes:
            self._answer(400, b"<Error><Code>NotImplemented</Code></Error>")
        elif "If-None-Match" in self.headers and name in self.objects:
            self._answer(412, b"")
        else:
            self.objects[name] = data
            self._answer(200, b"")

    def do_GET(self) -> None:
        name = self.path.removeprefix("/bucket/")
        if "list-type" in self.path:
            listed = "".join(
                f"<Contents><Key>{key}</Key><Size>{len(data)}</Size>"
                "<LastModified>2024-01-01T00:00:00Z</LastModified></Contents>"
                for key, data in self.objects.items()
            )
            self._answer(200, f"<ListBucketResult>{listed}</ListBucketResult>".encode())
        elif name.endswith("skewed"):
            self._answer(403, SKEWED)
        else:
            self._answer(200 if name in self.objects else 404, self.objects.get(name, b""))

    def _answer(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", "Mon, 01 Jan 2024 00:00:00 GMT")
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def place(monkeypatch: pytest.MonkeyPatch) -> Iterator[StoredPlace]:
    """A folder of the bucket, as a provider's console makes it."""
    Bucket.objects, Bucket.conditional_writes, Bucket.checksums = {"folder/": b""}, True, None
    with ThreadingHTTPServer(("127.0.0.1", 0), Bucket) as server:
        settings = {"ACCESS_KEY_ID": "test", "SECRET_ACCESS_KEY": "test", "REGION": "us-east-1", "ALLOW_HTTP": "true"}
        for name, value in {**settings, "ENDPOINT_URL": f"http://127.0.0.1:{server.server_port}"}.items():
            monkeypatch.setenv(f"AWS_{name}", value)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield StoredPlace("s3://bucket/folder")
        server.shutdown()


@pytest.mark.parametrize("conditional_writes", [True, False])
async def test_an_empty_folder_gets_one_header(place: StoredPlace, conditional_writes: bool) -> None:
    Bucket.conditional_writes = conditional_writes
    header = (await Archive.open(place, create=True)).header
    await place.put_new(HEADER, b"another")
    assert (await Archive.open(place)).header == header


async def test_an_error_has_the_code_and_the_message_of_the_store(place: StoredPlace) -> None:
    with pytest.raises(StorageError) as raised:
        await place.get("skewed")
    assert raised.value.message == "could not read skewed: RequestTimeTooSkewed: The clocks differ."
    assert raised.value.sqlstate == "42501"


async def test_a_store_may_demand_checksums_or_refuse_them(place: StoredPlace) -> None:
    for number, Bucket.checksums in enumerate((True, False, True)):
        await place.put_new(f"small{number}", b"rows")
        await place.put(f"large{number}", bytes(1 << 20))
    assert len(await place.names(start="large")) == 6


async def test_a_refusal_to_delete_is_known_inside_a_successful_answer(place: StoredPlace) -> None:
    with pytest.raises(StorageError) as raised:
        await place.delete(["old"])
    assert raised.value.sqlstate == "42501"


@pytest.mark.usefixtures("place")
@pytest.mark.parametrize("variable", ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN"])
async def test_a_panic_of_the_library_is_an_error_that_names_its_cause(monkeypatch, variable: str) -> None:
    monkeypatch.setenv(variable, "made-up\n")
    with pytest.raises(StorageError) as raised:
        await StoredPlace("s3://bucket/folder").get(HEADER)
    assert (variable in raised.value.hint, "made-up" in raised.value.message) == (True, False)
