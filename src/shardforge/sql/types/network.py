"""The network address types: inet, cidr, macaddr and macaddr8.

Values are bytes that sort in the type's order, so keys and rows store them unchanged. A `macaddr` is its octets. An
`inet` or `cidr` consists of the family, the address with its host bits cleared, the netmask length and the full
address. IPv4 sorts before IPv6.

Source: PostgreSQL 15, src/backend/utils/adt/{network,mac,mac8,inet_net_pton,inet_cidr_ntop}.c.
"""

from __future__ import annotations

import re
from ipaddress import AddressValueError, IPv6Address
from struct import unpack
from typing import NamedTuple

from shardforge.encoding.letters import BLANKS
from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, bad_binary, cut_short, invalid_input, plain, unpacker, wrong_size
from shardforge.sql.types.tokens import check_short

V4, V6 = 2, 3
_SIZES = {V4: 4, V6: 16}


class Network(NamedTuple):
    """The parts of an inet or cidr."""

    family: int
    address: int
    length: int
    """The netmask length in bits."""

    @property
    def width(self) -> int:
        """The address length in bits."""
        return 8 * _SIZES[self.family]

    @property
    def host_mask(self) -> int:
        """The host mask: ones where the netmask has zeros."""
        return (1 << (self.width - self.length)) - 1

    def packed(self) -> bytes:
        """Encode the value in its stored form."""
        size = _SIZES[self.family]
        network = (self.address & ~self.host_mask).to_bytes(size, "big")
        return bytes((self.family,)) + network + bytes((self.length,)) + self.address.to_bytes(size, "big")


def network_of(value: bytes) -> Network:
    """Decode a stored value into its parts."""
    size = _SIZES[value[0]]
    return Network(value[0], int.from_bytes(value[-size:], "big"), value[size + 1])


def mask_length(value: bytes) -> int:
    """The netmask length of a stored value."""
    return value[len(value) // 2]


# ---------------------------------------------------------------- input

_V4 = re.compile(r"\d{1,3}(?:\.\d{1,3}){0,3}", re.ASCII)
_PLAIN_V4 = re.compile(r"\.".join([r"(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"] * 4))
"""A complete IPv4 address without leading zeros."""
_OCTETS = {str(octet): bytes((octet,)) for octet in range(256)}
_HEX = re.compile(r"0[xX]([0-9a-fA-F]{1,8})")
_LENGTH = re.compile(r"\d{1,3}", re.ASCII)


def _parse(text: str, *, is_cidr: bool) -> Network | None:
    if len(text) > sliced.STRETCH:  # too long for an address, and each step below would copy it
        return None
    address, slash, given = text.partition("/")
    length = None
    if slash:
        if _LENGTH.fullmatch(given) is None:
            return None
        length = int(given)
    if ":" in address:
        return _parse_v6(address, length)
    octets = _octets(address, is_cidr=is_cidr)
    if not octets or max(octets) > 255:
        return None
    if length is None:
        if not is_cidr and len(octets) < 4:
            return None
        length = 32 if len(octets) == 4 else _class_length(octets)
    if length > 32 or (not is_cidr and length // 8 > len(octets)):
        return None
    return Network(V4, int.from_bytes(bytes(octets).ljust(4, b"\0"), "big"), length)


def _octets(address: str, *, is_cidr: bool) -> list[int]:
    if _V4.fullmatch(address) is not None:
        return [int(octet) for octet in address.split(".")]
    digits = _HEX.fullmatch(address) if is_cidr else None
    if digits is None:
        return []
    return list(bytes.fromhex(digits[1] + "0" * (len(digits[1]) % 2)))


def _class_length(octets: list[int]) -> int:
    """The netmask length that the old classful addressing scheme implies for an address."""
    first = octets[0]
    if first >= 240:
        return 32
    if first == 224 and len(octets) == 1:
        return 4
    imputed = 8 if first >= 224 or first < 128 else 24 if first >= 192 else 16
    return max(imputed, 8 * len(octets))


def _parse_v6(address: str, length: int | None) -> Network | None:
    if "%" in address or (length or 0) > 128:
        return None
    try:
        parsed = IPv6Address(address)
    except AddressValueError:
        return None
    return Network(V6, int(parsed), 128 if length is None else length)


def parse_inet(text: str) -> bytes:
    """inet_in."""
    if (whole := _PLAIN_V4.fullmatch(text)) is not None:  # fast path for the most common form, three times as fast
        a, b, c, d = whole.groups()
        address = _OCTETS[a] + _OCTETS[b] + _OCTETS[c] + _OCTETS[d]
        return b"%c%b%c%b" % (V4, address, 32, address)
    found = _parse(text, is_cidr=False)
    if found is None:
        raise invalid_input("inet", text)
    return found.packed()


def client_address(text: str | None) -> bytes | None:
    """A client's address as an inet; None for a client without one."""
    found = _parse((text or "").partition("%")[0], is_cidr=False)
    return None if found is None else found.packed()


def parse_cidr(text: str) -> bytes:
    """cidr_in: the host part must be zero."""
    found = _parse(text, is_cidr=True)
    if found is None:
        raise invalid_input("cidr", text)
    if found.address & found.host_mask:
        raise QueryError(f'invalid cidr value: "{text}"', "22P02", detail="Value has bits set to right of mask.")
    return found.packed()


# ---------------------------------------------------------------- output

_ZEROS = re.compile(r"(?::0){2,}:")


def address_text(value: bytes) -> str:
    """Format the address without its netmask."""
    if value[0] == V4:
        return _dotted(value)
    text = ":%x:%x:%x:%x:%x:%x:%x:%x:" % unpack("!8H", value[-16:])  # noqa: UP031 - it takes the tuple as it is
    zeros = max(_ZEROS.findall(text), key=len, default="")
    if not zeros:
        return text[1:-1]
    before, _, after = text.partition(zeros)
    if not before and (len(zeros) == len(":0" * 6 + ":") or text.startswith(":0" * 5 + ":ffff:")):
        return f"::{'ffff:' * bool(value[-5])}{_dotted(value)}"
    return f"{before[1:]}::{after[:-1]}"


def _dotted(value: bytes) -> str:
    return f"{value[-4]}.{value[-3]}.{value[-2]}.{value[-1]}"


def format_inet(value: bytes) -> str:
    """inet_out: the netmask is left out when it covers the whole address."""
    return address_text(value) if mask_length(value) == 8 * _SIZES[value[0]] else format_cidr(value)


def format_cidr(value: bytes) -> str:
    """cidr_out."""
    return f"{address_text(value)}/{mask_length(value)}"


# ---------------------------------------------------------------- binary form


def _receive(data: bytes, *, is_cidr: bool) -> bytes:
    name = "cidr" if is_cidr else "inet"
    if len(data) < 4:
        raise cut_short()
    family, length, _, size = data[:4]
    if family not in _SIZES:
        raise bad_binary(f'invalid address family in external "{name}" value')
    if length > 8 * _SIZES[family]:
        raise bad_binary(f'invalid bits in external "{name}" value')
    if size != _SIZES[family]:
        raise bad_binary(f'invalid length in external "{name}" value')
    if len(data) != 4 + size:
        raise wrong_size(data, 4 + size)
    network = Network(family, int.from_bytes(data[4:], "big"), length)
    if is_cidr and network.address & network.host_mask:
        raise QueryError('invalid external "cidr" value', "22P03", detail="Value has bits set to right of mask.")
    return network.packed()


def _send(value: bytes, *, is_cidr: bool) -> bytes:
    size = _SIZES[value[0]]
    return bytes((value[0], value[size + 1], is_cidr, size)) + value[-size:]


# ---------------------------------------------------------------- hardware addresses

_OCTET = r"\s*(?:0[xX])?([0-9a-fA-F]+)"
_MAC_FORMS = tuple(re.compile(_OCTET + (mark + _OCTET) * 5 + r"\s*", re.ASCII) for mark in ":-")
_MAC_PAIRS = re.compile(
    r"\s*(?:([0-9a-fA-F]{6})([:-])([0-9a-fA-F]{6})"
    r"|([0-9a-fA-F]{4})([.-])([0-9a-fA-F]{4})\5([0-9a-fA-F]{4})|([0-9a-fA-F]{12}))\s*",
    re.ASCII,
)
_MAC8 = re.compile(r"[0-9a-fA-F]{2}(?:([:.-]?)[0-9a-fA-F]{2})*")


def parse_macaddr(text: str) -> bytes:
    """macaddr_in."""
    check_short(text, "a MAC address")
    for form in _MAC_FORMS:
        found = form.fullmatch(text)
        if found is not None:
            octets = [int(octet, 16) for octet in found.groups()]
            if max(octets) > 255:
                raise QueryError(f'invalid octet value in "macaddr" value: "{text}"', "22003")
            return bytes(octets)
    pairs = _MAC_PAIRS.fullmatch(text)
    if pairs is None:
        raise invalid_input("macaddr", text)
    return bytes.fromhex("".join(part for part in pairs.groups() if part and part not in ":.-"))


def parse_macaddr8(text: str) -> bytes:
    """macaddr8_in: six octets are widened to eight."""
    check_short(text, "a MAC address")
    stripped = text.strip(BLANKS)
    octets = re.sub(r"[:.-]", "", stripped)
    separators = set(re.findall(r"[:.-]", stripped))
    if _MAC8.fullmatch(stripped) is None or len(separators) > 1 or len(octets) not in (12, 16):
        raise invalid_input("macaddr8", text)
    return widened(bytes.fromhex(octets)) if len(octets) == 12 else bytes.fromhex(octets)


def widened(address: bytes) -> bytes:
    """A macaddr as a macaddr8."""
    return address[:3] + b"\xff\xfe" + address[3:]


def format_mac(value: bytes) -> str:
    """macaddr_out and macaddr8_out."""
    return value.hex(":")


_unpack_mac = unpacker("!6s")
_unpack_mac8 = unpacker("!8s")


def _receive_mac8(data: bytes) -> bytes:
    value: bytes = widened(data) if len(data) == 6 else _unpack_mac8(data)[0]
    return value


CODECS = (
    Codec(
        oids.INET,
        plain(parse_inet),
        plain(format_inet),
        plain(lambda data: _receive(data, is_cidr=False)),
        plain(lambda value: _send(value, is_cidr=False)),
    ),
    Codec(
        oids.CIDR,
        plain(parse_cidr),
        plain(format_cidr),
        plain(lambda data: _receive(data, is_cidr=True)),
        plain(lambda value: _send(value, is_cidr=True)),
    ),
    Codec(
        oids.MACADDR, plain(parse_macaddr), plain(format_mac), plain(lambda data: _unpack_mac(data)[0]), plain(bytes)
    ),
    Codec(oids.MACADDR8, plain(parse_macaddr8), plain(format_mac), plain(_receive_mac8), plain(bytes)),
)
