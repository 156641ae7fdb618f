"""What an object store answers reaches the user, and its peculiarities stop no backup. The store is a local mock."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from shardforge.backup.archive import HEADER, Archive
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

    def do_PUT(self) -> None:
        name, data = self.path.removeprefix("/bucket/"), self.rfile.read(int(self.headers["Content-Length"]))
        if "If-None-Match" in self.headers and not self.conditional_writes:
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
    Bucket.objects, Bucket.conditional_writes = {"folder/": b""}, True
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
