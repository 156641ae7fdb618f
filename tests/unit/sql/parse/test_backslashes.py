"""Old dumps and programs turn standard_conforming_strings off: their backslashes escape."""

import pytest

from shardforge.sql.parse.backslashes import with_escapes
from tests.inprocess import running_node
from tests.wire import Wire, query


@pytest.mark.parametrize(
    ("text", "read"),
    [
        (r"SELECT 'it\'s', 'plain', 'a''b\n'", r"SELECT E'it\'s', 'plain', E'a''b\n'"),
        (r"""SELECT E'a\'b', "b\", $x$ '\' $x$ -- '\'""", r"""SELECT E'a\'b', "b\", $x$ '\' $x$ -- '\'"""),
        (r"SELECT /* '\' */ 'c\\'", r"SELECT /* '\' */ E'c\\'"),
    ],
)
def test_only_plain_strings_with_backslashes_change(text, read):
    assert with_escapes(text) == read


async def test_backslashes_escape_where_a_session_says_so():
    async with running_node() as node, await Wire.connect(node) as client:
        for setting, length in (("off", 1), ("on", 2)):
            await client.ask(query(f"SET standard_conforming_strings = {setting}"))
            assert f"D {length}" in await client.ask(query(r"SELECT length('\n')"))


async def test_a_string_with_unicode_escapes_is_refused_where_backslashes_escape():
    async with running_node() as node, await Wire.connect(node) as client:
        await client.ask(query("SET standard_conforming_strings = off; BEGIN"))
        assert "0A000" in str(await client.ask(query("SELECT U&'a'")))
        assert "25P02" in str(await client.ask(query("SELECT 1")))
