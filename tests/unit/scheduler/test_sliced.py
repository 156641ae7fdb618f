"""Copies in pieces are what one copy is."""

from __future__ import annotations

import pytest

from shardforge.scheduler import sliced

pytestmark = pytest.mark.interpreted


@pytest.fixture(autouse=True)
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    """Values of a few bytes are large."""
    monkeypatch.setattr(sliced, "PIECE", 5)
    monkeypatch.setattr(sliced, "STRETCH", 3)


@pytest.mark.parametrize("text", ["", "abcde", "abcdefghijklm", "größer als alles", "日本語のテキスト", "a😀b😀c😀d😀"])
def test_text_and_bytes_become_each_other(text: str) -> None:
    data = text.encode()
    assert sliced.encoded(text) == data
    assert sliced.decoded(data) == text


@pytest.mark.parametrize(
    "data", [b"abcdefgh\xff", b"\x80abcdefgh", "größer als".encode()[:3] + b"abcdefghij", b"abcdef\xc3"]
)
def test_what_is_no_text_fails_at_its_place(data: bytes) -> None:
    with pytest.raises(UnicodeDecodeError) as whole:
        data.decode()
    with pytest.raises(UnicodeDecodeError) as pieces:
        sliced.decoded(data)
    assert pieces.value.args == whole.value.args


def test_characters_are_exchanged_in_all_pieces() -> None:
    assert sliced.translated("a\tb\tcdefgh\t", {9: "\\t"}) == "a\\tb\\tcdefgh\\t"


@pytest.mark.parametrize("separator", [",", ",,", "a,", "aba"])
def test_texts_are_split_and_joined_in_portions(separator: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sliced, "SMALL", 6)
    monkeypatch.setattr(sliced, "TEXTS", 2)
    for text in ("", ",", "a,b,,c,,,abababa,aba,ab", "abcdefghijklmnopq", "ababababababa,a,,"):
        parts = [field for some in sliced.fields(text, separator) for field in some]
        assert parts == text.split(separator)
        assert sliced.enclosed("{", parts, separator, "}") == "{" + text + "}"


@pytest.mark.parametrize("old", [",", ",,", "a,", "aba", "abababa,a"])
def test_texts_are_replaced_across_the_edges_of_portions(old: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sliced, "SMALL", 3)
    for shift in range(8):
        text = "x" * shift + "a,b,,c,,,abababa,aba,ababababababa,a,,"
        assert sliced.replaced(text, old, "<>") == text.replace(old, "<>")


def test_only_the_piece_at_the_edge_is_copied() -> None:
    pieces = [b"abc", b"defg", b"hij"]
    first, rest = sliced.divided(pieces, 5)
    assert (first, rest) == ([b"abc", b"de"], [b"fg", b"hij"])
    assert first[0] is pieces[0]
    assert rest[1] is pieces[2]
