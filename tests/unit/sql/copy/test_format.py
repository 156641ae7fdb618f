"""COPY's text and CSV formats: round trips, and PostgreSQL's own answers for the odd cases."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.sql.copy.fields import field_reader
from shardforge.sql.copy.format import CopyFormat, LargeFieldError, header_writer, large_line, line_writer
from shardforge.sql.copy.lines import LineReader
from shardforge.sql.types.encodings import encode

pytestmark = pytest.mark.interpreted

TEXT = CopyFormat()
CSV = CopyFormat(csv=True, delimiter=",", null="")
FORMS = (
    TEXT,
    CopyFormat(delimiter="|", null="\\X"),
    CSV,
    CopyFormat(csv=True, delimiter="|", null="a", quote="'", escape="\\"),
    CopyFormat(csv=True, delimiter=",", null="", encoding="GB18030"),
)


@pytest.fixture(params=[sliced.PIECE, 5], ids=["usual", "large"], autouse=True, scope="module")
def piece(request: pytest.FixtureRequest) -> Iterator[None]:
    """Lines of a few characters are read as such, and as if they had many megabytes."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sliced, "PIECE", request.param)
        yield


fields = st.lists(
    st.none() | st.text(st.characters(codec="utf-8", exclude_characters="\0"), max_size=6),
    min_size=2,
    max_size=4,
)


def read(form: CopyFormat, data: bytes, piece: int | None = None) -> list[list[str | None]]:
    reader, fields_of = LineReader(form), field_reader(form)
    step = piece or max(len(data), 1)
    lines = []
    for start in range(0, len(data), step):
        lines += reader.feed(data[start : start + step])
    lines += reader.finish()
    records = [fields_of(line) for line in lines]
    if reader.failure is not None:
        raise reader.failure
    return records


@given(rows=st.lists(fields, min_size=1, max_size=4), piece=st.integers(1, 7), form=st.sampled_from(FORMS))
def test_what_is_written_is_read_back(rows: list[list[str | None]], piece: int, form: CopyFormat) -> None:
    write = line_writer(form)
    data = b""
    for row in rows:
        try:
            line = encode(write(row), form.encoding)
        except LargeFieldError:
            assert any(len(field) > sliced.PIECE for field in row if field is not None)
        else:
            assert line == b"".join(large_line(row, form))
        data += b"".join(large_line(row, form))
    assert read(form, data, piece) == rows


@pytest.mark.parametrize(
    ("data", "records"),
    [
        (b"a\tb\n", [["a", "b"]]),
        (b"\\N\t\n", [[None, ""]]),
        (b"a\\tb\t\\\\N\n", [["a\tb", "\\N"]]),
        (b"\\101\t\\x42\n", [["A", "B"]]),
        (b"one\\\ntwo\tx\n", [["one\ntwo", "x"]]),
        (b"a\tb\r\nc\td\r\n", [["a", "b"], ["c", "d"]]),
        (b"a\tb\n\\.\nignored\n", [["a", "b"]]),
        (b"a\tb", [["a", "b"]]),
    ],
)
def test_text(data: bytes, records: list[list[str | None]]) -> None:
    assert read(TEXT, data) == records


@pytest.mark.parametrize(
    ("data", "records"),
    [
        (b'1,"a,b"\n', [["1", "a,b"]]),
        (b'1,""\n', [["1", ""]]),
        (b"1,\n", [["1", None]]),
        (b'"x""y",z\n', [['x"y', "z"]]),
        (b'"two\nlines",z\n', [["two\nlines", "z"]]),
        (b",\n", [[None, None]]),
    ],
)
def test_csv(data: bytes, records: list[list[str | None]]) -> None:
    assert read(CSV, data) == records


def test_an_unterminated_quote_is_an_error() -> None:
    with pytest.raises(QueryError, match="unterminated CSV quoted field"):
        read(CSV, b'1,"abc\n')


def test_bytes_that_are_not_utf8_are_an_error() -> None:
    with pytest.raises(QueryError) as caught:
        read(TEXT, b"\xff\xfe and more\n")
    assert caught.value.sqlstate == "22021"


def test_a_control_character_as_the_delimiter_keeps_its_escape() -> None:
    assert line_writer(CopyFormat(delimiter="\f"))(["a\fb", "c"]) == "a\\fb\fc\n"


def test_quotes_are_forced_for_values_only() -> None:
    form = CopyFormat(csv=True, delimiter=",", null="", force_quote=None)
    assert header_writer(form)(["a", "b c", "d,e"]) == 'a,b c,"d,e"\n'
    assert line_writer(form)(["1", None, "x"]) == '"1",,"x"\n'


@pytest.mark.parametrize(("form", "end"), [(TEXT, b"\n"), (CSV, b'"\n')])
def test_a_long_line_is_searched_a_few_times_only(form: CopyFormat, end: bytes) -> None:
    reader = LineReader(form)
    looked = 0
    cut = reader._cut

    def counted(text: str, *, final: bool) -> tuple[list[str], str]:
        nonlocal looked
        looked += len(text)
        return cut(text, final=final)

    reader._cut = counted
    pieces = [b'"x'] + [b"some text\\\n"] * 3000 + [end]
    lines = [line for piece in pieces for line in reader.feed(piece)] + reader.finish()
    assert len(lines) == 1
    assert looked < 5 * sum(map(len, pieces))
