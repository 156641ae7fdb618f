"""What an object store answers reaches the user, and its peculiarities stop no backup. The store is a local mock."""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Iterator
from contextlib import nullcontext
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest

from shardforge.backup import documents, ownership
from shardforge.backup.archive import Archive
from shardforge.backup.blocks import Codec
from shardforge.backup.destination import StoredDestination
from shardforge.backup.layout import HEADER, claim_name
from shardforge.errors import StorageError
from shardforge.server.grpc import backups as grpc_backups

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
    refusals: dict[str, tuple[int, str]]
    """The status and the code for the read of an object. The name "" stands for all that are missing."""
    reads: int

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
        Bucket.reads += 1
        if "list-type" in self.path:
            self._list(dict(parse_qsl(urlsplit(self.path).query)))
        elif refusal := self.refusals.get(name if name in self.objects else ""):
            self._answer(refusal[0], f"<Error><Code>{refusal[1]}</Code></Error>".encode())
        elif name.endswith("skewed"):
            self._answer(403, SKEWED)
        else:
            self._answer(200 if name in self.objects else 404, self.objects.get(name, b""))

    def _list(self, query: dict[str, str]) -> None:
        prefix, entries = query["prefix"], {}
        for key, data in sorted(self.objects.items()):
            if not key.startswith(prefix) or key <= query.get("start-after", ""):
                continue
            first, slash, _ = key.removeprefix(prefix).partition("/")
            if slash and "delimiter" in query:
                entries[first] = f"<CommonPrefixes><Prefix>{prefix}{first}/</Prefix></CommonPrefixes>"
            else:
                modified = "<LastModified>2024-01-01T00:00:00Z</LastModified>"
                entries[key] = f"<Contents><Key>{key}</Key><Size>{len(data)}</Size>{modified}</Contents>"
        self._answer(200, f"<ListBucketResult>{''.join(sorted(entries.values()))}</ListBucketResult>".encode())

    def _answer(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", "Mon, 01 Jan 2024 00:00:00 GMT")
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def place(monkeypatch: pytest.MonkeyPatch) -> Iterator[StoredDestination]:
    """A folder of the bucket, as a provider's console makes it."""
    Bucket.objects, Bucket.conditional_writes, Bucket.checksums = {"folder/": b""}, True, None
    Bucket.refusals, Bucket.reads = {}, 0
    with ThreadingHTTPServer(("127.0.0.1", 0), Bucket) as server:
        settings = {"ACCESS_KEY_ID": "test", "SECRET_ACCESS_KEY": "test", "REGION": "us-east-1", "ALLOW_HTTP": "true"}
        for name, value in {**settings, "ENDPOINT_URL": f"http://127.0.0.1:{server.server_port}"}.items():
            monkeypatch.setenv(f"AWS_{name}", value)
        azure = {"ACCOUNT_NAME": "test", "ACCOUNT_KEY": "dGVzdA==", "ENDPOINT": os.environ["AWS_ENDPOINT_URL"]}
        for name, value in azure.items():
            monkeypatch.setenv(f"AZURE_STORAGE_{name}", value)
        monkeypatch.setenv("AZURE_ALLOW_HTTP", "true")
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield StoredDestination("s3://bucket/folder")
        server.shutdown()


@pytest.mark.parametrize("conditional_writes", [True, False])
async def test_an_empty_folder_gets_one_header(place: StoredDestination, monkeypatch, conditional_writes: bool) -> None:
    Bucket.conditional_writes = conditional_writes
    if not conditional_writes:
        with pytest.raises(StorageError) as raised:
            await Archive.open(place, create=True)
        assert ("AWS_CONDITIONAL_PUT=disabled" in raised.value.hint, list(Bucket.objects)) == (True, ["folder/"])
        monkeypatch.setenv("AWS_CONDITIONAL_PUT", "disabled")
        place = StoredDestination("s3://bucket/folder")
    header = (await Archive.open(place, create=True)).header
    await place.put_new(HEADER, b"another")
    assert (await Archive.open(place)).header == header


async def test_an_error_has_the_code_and_the_message_of_the_store(place: StoredDestination) -> None:
    with pytest.raises(StorageError) as raised:
        await place.get("skewed")
    assert raised.value.message == "could not read skewed: RequestTimeTooSkewed: The clocks differ."
    assert raised.value.sqlstate == "58030", "it concerns every object"


@pytest.mark.usefixtures("place")
@pytest.mark.parametrize(
    ("scheme", "status", "code", "of_one_object"),
    [
        ("s3", 403, "InvalidObjectState", True),
        ("s3", 400, "KMS.DisabledException", True),
        ("s3", 403, "InvalidAccessKeyId", False),
        ("az", 409, "BlobArchived", True),
        ("az", 409, "BlobBeingRehydrated", True),
        ("az", 409, "ContainerBeingDeleted", False),
        ("az", 403, "AuthenticationFailed", False),
    ],
)
async def test_the_code_decides_whether_one_object_is_unreadable(scheme, status, code, of_one_object) -> None:
    Bucket.objects["folder/old"], Bucket.refusals["folder/old"] = b"{}", (status, code)
    reading = documents.read(StoredDestination(f"{scheme}://bucket/folder"), Codec(), "old", dict)
    if of_one_object:
        assert code in await reading
    else:
        with pytest.raises(StorageError, match=code):
            await reading


async def test_a_store_that_denies_reads_of_missing_objects_has_a_last_claim(place: StoredDestination) -> None:
    Bucket.refusals[""] = 403, "AccessDenied"
    archive = await Archive.open(place, create=True)
    await archive.write(claim_name(1), ownership.Claim("first"))
    await archive.write(claim_name(2), ownership.Claim("second"))
    assert await ownership.owner_of(archive) == "second"
    assert Bucket.reads < 20


@pytest.mark.parametrize("key", ["/notes", "../notes", "logs//today", "1/./x"])
async def test_a_foreign_key_that_is_no_path_hides_no_backup(place: StoredDestination, key: str) -> None:
    ours = {"20260101T000000.000000Z/manifest": 1, "20260102T000000.000000Z/manifest": 1, claim_name(1): 1}
    Bucket.objects |= {f"folder/{name}": b"x" for name in (*ours, key)}
    assert ours.items() <= (await place.names()).items()
    assert ours.keys() - (await place.names(start="20260102T000000.000000Z")).keys() == {min(ours)}


async def test_a_key_that_no_listing_can_avoid_is_named(place: StoredDestination) -> None:
    Bucket.objects["folder/20260101T000000.000000Z//notes"] = b"x"
    with pytest.raises(StorageError, match="Z//notes") as raised:
        await place.names()
    assert "remove" in raised.value.hint


@pytest.mark.parametrize("code", [errno.EPERM, errno.EIO])
async def test_a_folder_without_links_still_writes_conditionally(tmp_path, monkeypatch, code: int) -> None:
    def link(*_):
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "link", link)
    place = StoredDestination(str(tmp_path))
    for data in (b"first", b"second"):
        with pytest.raises(StorageError) if code == errno.EIO else nullcontext():
            await place.put_new(HEADER, data)
    assert await place.get(HEADER) == (None if code == errno.EIO else b"first")


async def test_uploads_have_checksums_unless_the_user_turns_them_off(place: StoredDestination, monkeypatch) -> None:
    Bucket.checksums = True
    await place.put_new("small", b"rows")
    await place.put("large", bytes(1 << 20))
    Bucket.checksums = False
    with pytest.raises(StorageError) as raised:
        await place.put("other", b"rows")
    assert "AWS_REQUEST_CHECKSUM_CALCULATION=when_required" in raised.value.hint
    monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", "when_required")
    await StoredDestination("s3://bucket/folder").put("other", b"rows")
    assert len(await place.names()) == 3


async def test_a_refusal_to_delete_is_known_inside_a_successful_answer(place: StoredDestination) -> None:
    with pytest.raises(StorageError) as raised:
        await place.delete(["old"])
    assert raised.value.sqlstate == "42501"


@pytest.mark.usefixtures("place")
@pytest.mark.parametrize("variable", ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN"])
async def test_a_panic_of_the_library_is_an_error_that_names_its_cause(monkeypatch, variable: str) -> None:
    monkeypatch.setenv(variable, "made-up\n")
    with pytest.raises(StorageError) as raised:
        await StoredDestination("s3://bucket/folder").get(HEADER)
    assert (variable in raised.value.hint, "made-up" in raised.value.message) == (True, False)


async def test_a_backup_call_checks_its_folder_off_the_event_loop(tmp_path, monkeypatch) -> None:
    """A mount that hangs must not stop the node."""
    threads, is_dir = set(), Path.is_dir
    monkeypatch.setattr(Path, "is_dir", lambda path: threads.add(threading.current_thread()) or is_dir(path))
    await grpc_backups._archive(str(tmp_path / "backups"), b"", create=True)
    await grpc_backups._archive(str(tmp_path / "backups"), b"")
    assert threads
    assert threading.current_thread() not in threads
