"""PostgreSQL's character sets, and conversion between text and their bytes using Python's codecs.

`_DIFFERENT` lists the characters that Python's codecs map differently from PostgreSQL.

Source: PostgreSQL 15, src/common/encnames.c (names, spellings), src/common/wchar.c (character lengths, for error
messages) and the conversion tables.
"""

from __future__ import annotations

import codecs
from collections.abc import Callable
from functools import cache
from itertools import chain
from typing import TYPE_CHECKING, Final, NoReturn

from shardforge.errors import QueryError, unsupported
from shardforge.scheduler.sliced import PIECE, changed, decoded, encoded, grown, joined, slices, translated
from shardforge.scheduler.yielding import yield_point

if TYPE_CHECKING:
    from shardforge.sql.types.base import TypeSettings

_CODECS = {
    "SQL_ASCII": "utf-8",
    "EUC_JP": "euc_jp",
    "EUC_CN": "gb2312",
    "EUC_KR": "euc_kr",
    "EUC_TW": "",
    "EUC_JIS_2004": "euc_jis_2004",
    "UTF8": "utf-8",
    "MULE_INTERNAL": "",
    "LATIN1": "iso8859-1",
    "LATIN2": "iso8859-2",
    "LATIN3": "iso8859-3",
    "LATIN4": "iso8859-4",
    "LATIN5": "iso8859-9",
    "LATIN6": "iso8859-10",
    "LATIN7": "iso8859-13",
    "LATIN8": "iso8859-14",
    "LATIN9": "iso8859-15",
    "LATIN10": "iso8859-16",
    "WIN1256": "cp1256",
    "WIN1258": "cp1258",
    "WIN866": "cp866",
    "WIN874": "cp874",
    "KOI8R": "koi8-r",
    "WIN1251": "cp1251",
    "WIN1252": "cp1252",
    "ISO_8859_5": "iso8859-5",
    "ISO_8859_6": "iso8859-6",
    "ISO_8859_7": "iso8859-7",
    "ISO_8859_8": "iso8859-8",
    "WIN1250": "cp1250",
    "WIN1253": "cp1253",
    "WIN1254": "cp1254",
    "WIN1255": "cp1255",
    "WIN1257": "cp1257",
    "KOI8U": "koi8-u",
    "SJIS": "cp932",
    "BIG5": "cp950",
    "GBK": "cp936",
    "UHC": "cp949",
    "GB18030": "gb18030",
    "JOHAB": "johab",
    "SHIFT_JIS_2004": "shift_jis_2004",
}
"""The Python codec for each character set, in the order of PostgreSQL's IDs. Empty if there is none."""
NAMES = tuple(_CODECS)
UTF8: Final = "UTF8"
_AS_UTF8 = (UTF8, "SQL_ASCII")
"""Character sets that need no conversion from the database's encoding."""

CHARACTER_BYTES_MAX = 4

_DIFFERENT = {
    "EUC_JP": ("〜‖−¢£¬", "～∥－￠￡￢"),
    "SHIFT_JIS_2004": ("¥‾", "\\~"),
}
"""For each character set, the characters that Python's codec decodes, and those that PostgreSQL decodes instead."""


def _key(name: str) -> str:
    return "".join(filter(str.isalnum, name.lower()))


_SPELLINGS = (
    {_key(name): name for name in NAMES}
    | {
        "unicode": UTF8,
        "iso88591": "LATIN1",
        "iso88592": "LATIN2",
        "iso88593": "LATIN3",
        "iso88594": "LATIN4",
        "iso88599": "LATIN5",
        "iso885910": "LATIN6",
        "iso885913": "LATIN7",
        "iso885914": "LATIN8",
        "iso885915": "LATIN9",
        "iso885916": "LATIN10",
        "abc": "WIN1258",
        "tcvn": "WIN1258",
        "tcvn5712": "WIN1258",
        "vscii": "WIN1258",
        "alt": "WIN866",
        "koi8": "KOI8R",
        "win": "WIN1251",
        "windows866": "WIN866",
        "windows874": "WIN874",
        "windows932": "SJIS",
        "windows936": "GBK",
        "windows949": "UHC",
        "windows950": "BIG5",
        "shiftjis": "SJIS",
        "mskanji": "SJIS",
    }
    | {f"windows{number}": f"WIN{number}" for number in range(1250, 1259)}
)


def encoding_named(name: str) -> str | None:
    """Resolve a character set name in any of PostgreSQL's spellings."""
    return _SPELLINGS.get(changed(name, _key))


def convertible(encoding: str) -> bool:
    """Whether text can be converted to the character set and back."""
    return bool(_CODECS[encoding])


def _codec(encoding: str) -> str:
    codec = _CODECS[encoding]
    if not codec:
        raise unsupported(f"conversion between {encoding} and UTF8")
    return codec


@cache
def _translation(encoding: str, *, reading: bool) -> dict[int, int]:
    python, ours = _DIFFERENT.get(encoding, ("", ""))
    return str.maketrans(python, ours) if reading else str.maketrans(ours, python)


def _hex_bytes(data: bytes) -> str:
    return " ".join(f"0x{byte:02x}" for byte in data)


def _character_length(encoding: str, data: bytes) -> int:
    """The length in bytes of the first character, judged by its first byte."""
    first = data[0]
    if first < 0x80:
        return 1
    if encoding in _AS_UTF8:
        return 2 if 0xC0 <= first < 0xE0 else 3 if 0xE0 <= first < 0xF0 else 4 if 0xF0 <= first < 0xF8 else 1
    if encoding == "GB18030":
        return 4 if data[1:2].isdigit() else 2
    if encoding.startswith("EUC_J") and first == 0x8F:
        return 3
    if encoding.startswith("EUC_") or encoding in ("BIG5", "GBK", "UHC", "JOHAB"):
        return 2
    if encoding in ("SJIS", "SHIFT_JIS_2004"):
        return 1 if 0xA1 <= first <= 0xDF else 2
    return 1


def invalid_byte_sequence(encoding: str, data: bytes) -> QueryError:
    """Build the error (22021) for bytes that do not start a valid character in `encoding`."""
    wrong = data[: _character_length(encoding, data)]
    name = UTF8 if encoding in _AS_UTF8 else encoding
    return QueryError(f'invalid byte sequence for encoding "{name}": {_hex_bytes(wrong)}', "22021")


def _undecodable(encoding: str, data: bytes) -> QueryError:
    if data[0] == 0 or encoding in _AS_UTF8 or len(data) < _character_length(encoding, data):
        return invalid_byte_sequence(encoding, data)
    wrong = _hex_bytes(data[: _character_length(encoding, data)])
    return QueryError(
        f'character with byte sequence {wrong} in encoding "{encoding}" has no equivalent in encoding "UTF8"', "22P05"
    )


def decode(data: bytes, encoding: str = UTF8) -> str:
    """Decode bytes to text. Raises: 22021 for a zero byte or invalid data, 22P05 for no Unicode equivalent."""
    try:
        text = decoded(data) if encoding == UTF8 else _decoded(data, _codec(encoding))
    except UnicodeDecodeError as error:
        wrong: bytes = error.object
        raise _undecodable(encoding, wrong[error.start : error.start + CHARACTER_BYTES_MAX]) from None
    if text.find("\0") >= 0:
        raise invalid_byte_sequence(encoding, b"\0")
    return translated(text, _translation(encoding, reading=True)) if encoding in _DIFFERENT else text


def _decoded(data: bytes, codec: str) -> str:
    """`data.decode(codec)`, yielding after each chunk. A UnicodeDecodeError may refer to just one chunk."""
    if len(data) <= PIECE:
        return data.decode(codec)
    reader = codecs.getincrementaldecoder(codec)()
    return grown(chain(map(reader.decode, slices(data, PIECE)), map(reader.decode, [b""], [True])))


def encode(text: str, encoding: str = UTF8) -> bytes:
    """Encode text to bytes. Raises: 22P05 for a character that `encoding` cannot represent."""
    codec = _codec(encoding)
    if encoding in _DIFFERENT:
        text = translated(text, _translation(encoding, reading=False))
    try:
        return encoded(text) if encoding == UTF8 else _encoded(text, codec)
    except UnicodeEncodeError as error:
        _refuse_character(error.object[error.start], encoding)


def _encoded(text: str, codec: str) -> bytes:
    """`text.encode(codec)`, yielding after each chunk. A UnicodeEncodeError may refer to just one chunk."""
    if len(text) <= PIECE:
        return text.encode(codec)
    found: list[bytes] = []
    writer = codecs.getincrementalencoder(codec)()
    for start in range(0, len(text), PIECE):
        found.append(writer.encode(text[start : start + PIECE], start + PIECE >= len(text)))
        yield_point()
    return joined(found)


def encode_lossy(text: str, encoding: str) -> bytes:
    """Encode text to bytes, substituting a question mark for characters that `encoding` cannot represent."""
    return text.encode(_codec(encoding), "replace")


def text_receiver(settings: TypeSettings) -> Callable[[bytes], str]:
    """textrecv: text in the client's character set."""
    encoding = settings.client_encoding
    return decode if encoding == UTF8 else lambda data: decode(data, encoding)


def text_sender(settings: TypeSettings) -> Callable[[str], bytes]:
    """textsend."""
    encoding = settings.client_encoding
    return encoded if encoding == UTF8 else lambda text: encode(text, encoding)


def _refuse_character(character: str, encoding: str) -> NoReturn:
    shown = _hex_bytes(character.encode("utf-8", "surrogatepass"))
    raise QueryError(
        f'character with byte sequence {shown} in encoding "UTF8" has no equivalent in encoding "{encoding}"', "22P05"
    )


class Decoder:
    """Decodes a byte stream incrementally. It stops at the first invalid byte and stores the error in `failure`."""

    def __init__(self, encoding: str) -> None:
        self._encoding = encoding
        self._decoder = codecs.getincrementaldecoder(_codec(encoding))()
        self.failure: QueryError | None = None

    def feed(self, data: bytes, *, final: bool = False) -> str:
        """Decode `data`, and return the complete characters up to the first invalid byte."""
        if self.failure is not None:
            return ""
        try:
            text = self._decoder.decode(data, final)
        except UnicodeDecodeError as error:
            buffered: bytes = error.object
            text = buffered[: error.start].decode(_codec(self._encoding))
            self.failure = _undecodable(self._encoding, buffered[error.start :])
        end = text.find("\0")
        if end >= 0:
            text = text[:end]
            self.failure = invalid_byte_sequence(self._encoding, b"\0")
        return text.translate(_translation(self._encoding, reading=True)) if self._encoding in _DIFFERENT else text
