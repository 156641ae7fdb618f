"""A node refuses a backup command that would misread its pages."""

import pytest

from shardforge.client import connect_async
from shardforge.errors import DatabaseError
from shardforge.v1 import database_pb2 as pb


async def test_a_command_that_accepts_no_compressed_pages_is_refused(node) -> None:
    async with connect_async(f"127.0.0.1:{node.address[1]}") as client:
        with pytest.raises(DatabaseError, match="too old") as raised:
            await client.call("ReadHistory", pb.ReadHistoryRequest(), 10.0)
    assert raised.value.sqlstate == "08P01"
