"""Functions and operators of inet, cidr, macaddr and macaddr8. `types.network` defines the representation.

Source: PostgreSQL 15, section 9.12, and src/backend/utils/adt/{network,mac,mac8,inet_cidr_ntop}.c.
"""

from __future__ import annotations

import operator

from shardforge.errors import QueryError
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.network import (
    V4,
    Network,
    address_text,
    format_cidr,
    format_inet,
    mask_length,
    network_of,
    widened,
)

# ---------------------------------------------------------------- containment (ordering is in `comparison`)


@implements("network_subeq")
def network_subeq(a: bytes, b: bytes) -> bool:
    """a <<= b."""
    size = len(b) // 2 - 1  # address length in bytes
    if a[0] != b[0] or a[size + 1] < b[size + 1]:
        return False
    return not (int.from_bytes(a[-size:]) ^ int.from_bytes(b[-size:])) >> (8 * size - b[size + 1])


@implements("network_sub")
def network_sub(a: bytes, b: bytes) -> bool:
    """a << b."""
    return mask_length(a) > mask_length(b) and network_subeq(a, b)


implements("network_supeq")(lambda a, b: network_subeq(b, a))
implements("network_sup")(lambda a, b: network_sub(b, a))
implements("network_overlap")(lambda a, b: network_subeq(a, b) or network_subeq(b, a))
implements("inet_same_family")(lambda a, b: a[0] == b[0])


# ---------------------------------------------------------------- parts

implements("network_family")(lambda value: 4 if value[0] == V4 else 6)
implements("network_masklen")(mask_length)
implements("network_host")(address_text)
implements("network_show")(format_cidr)
implements("inet_abbrev")(format_inet)


@implements("network_network", "inet_to_cidr")
def network_network(value: bytes) -> bytes:
    """The network part."""
    network = network_of(value)
    return network._replace(address=network.address & ~network.host_mask).packed()


def _address(network: Network, address: int) -> bytes:
    return Network(network.family, address, network.width).packed()


@implements("network_netmask")
def network_netmask(value: bytes) -> bytes:
    """The netmask as an address."""
    network = network_of(value)
    return _address(network, ((1 << network.width) - 1) & ~network.host_mask)


@implements("network_hostmask")
def network_hostmask(value: bytes) -> bytes:
    """The netmask's complement."""
    network = network_of(value)
    return _address(network, network.host_mask)


@implements("network_broadcast")
def network_broadcast(value: bytes) -> bytes:
    """The network's last address."""
    network = network_of(value)
    return network._replace(address=network.address | network.host_mask).packed()


def _checked_length(network: Network, length: int) -> int:
    if length == -1:
        return network.width
    if not 0 <= length <= network.width:
        raise QueryError(f"invalid mask length: {length}", "22023")
    return length


@implements("inet_set_masklen")
def inet_set_masklen(value: bytes, length: int) -> bytes:
    """Set the netmask length of an address."""
    network = network_of(value)
    return network._replace(length=_checked_length(network, length)).packed()


@implements("cidr_set_masklen")
def cidr_set_masklen(value: bytes, length: int) -> bytes:
    """Set the netmask length of a network, and clear the resulting host bits."""
    return network_network(inet_set_masklen(value, length))


@implements("inet_merge")
def inet_merge(a: bytes, b: bytes) -> bytes:
    """The smallest network that includes both."""
    one, other = network_of(a), network_of(b)
    if one.family != other.family:
        raise QueryError("cannot merge addresses from different families", "22023")
    common = one.width - (one.address ^ other.address).bit_length()
    return network_network(one._replace(length=min(one.length, other.length, common)).packed())


@implements("cidr_abbrev")
def cidr_abbrev(value: bytes) -> str:
    """Format a network, omitting the octets beyond its netmask."""
    network = network_of(value)
    length = network.length
    if network.family == V4:
        octets = network.address.to_bytes(4, "big")[: max((length + 7) // 8, 1)]
        return ".".join(map(str, octets)) + f"/{length}"
    return f"{_abbreviated_v6(network.address.to_bytes(16, 'big'), length)}/{length}"


def _abbreviated_v6(raw: bytes, length: int) -> str:
    if length == 0:
        return "::"
    words = [int.from_bytes(raw[at : at + 2], "big") for at in range(0, 16, 2)][: max((length + 15) // 16, 2)]
    start, zeros = _zero_run(words)
    mapped = zeros == 5 and words[5:6] == [0xFFFF]
    embeds_v4 = (
        zeros != len(words) and start == 0 and (zeros == 6 or mapped or (zeros == 7 and raw[14] and raw[15] != 1))
    )
    text = ""
    for index, word in enumerate(words):
        if start <= index < start + zeros:
            text += ":" * ((index == start) + (index == len(words) - 1))
        elif embeds_v4 and index > 5:
            text += f"{':' if index == 6 else '.'}{word >> 8}"
            if index != 7 or length > 120:
                text += f".{word & 255}"
        else:
            text += f"{':' if text else ''}{word:x}"
    return text


def _zero_run(words: list[int]) -> tuple[int, int]:
    """Return the start and length of the run of zero words to omit.

    The count is reset only after a run that is the longest so far. A shorter run is therefore counted together with the
    next one.
    """
    best, start, count = (0, 0), 0, 0
    for index, word in enumerate([*words, 1]):
        if word == 0:
            start = index if count == 0 else start
            count += 1
        elif count > best[1]:
            best, count = (start, count), 0
    return best


# ---------------------------------------------------------------- arithmetic


def _same_size(a: bytes, b: bytes, what: str) -> tuple[Network, Network]:
    if a[0] != b[0]:
        raise QueryError(f"cannot {what} inet values of different sizes", "22023")
    return network_of(a), network_of(b)


@implements("inetnot")
def inetnot(value: bytes) -> bytes:
    """The bitwise NOT of an address."""
    network = network_of(value)
    return network._replace(address=network.address ^ ((1 << network.width) - 1)).packed()


@implements("inetand")
def inetand(a: bytes, b: bytes) -> bytes:
    """Bits that are set in both."""
    one, other = _same_size(a, b, "AND")
    return Network(one.family, one.address & other.address, max(one.length, other.length)).packed()


@implements("inetor")
def inetor(a: bytes, b: bytes) -> bytes:
    """Bits that are set in either."""
    one, other = _same_size(a, b, "OR")
    return Network(one.family, one.address | other.address, max(one.length, other.length)).packed()


def _out_of_range() -> QueryError:
    return QueryError("result is out of range", "22003")


@implements("inetpl")
def inetpl(value: bytes, count: int) -> bytes:
    """Add an offset to an address."""
    network = network_of(value)
    moved = network.address + count
    if not 0 <= moved < 1 << network.width:
        raise _out_of_range()
    return network._replace(address=moved).packed()


implements("inetmi_int8")(lambda value, count: inetpl(value, -count))
implements("int8pl_inet(bigint,inet)")(lambda count, value: inetpl(value, count))


@implements("inetmi")
def inetmi(a: bytes, b: bytes) -> int:
    """The difference between two addresses."""
    one, other = _same_size(a, b, "subtract")
    distance = one.address - other.address
    if not -(1 << 63) <= distance < 1 << 63:
        raise _out_of_range()
    return distance


# ---------------------------------------------------------------- hardware addresses

implements("macaddr_not", "macaddr8_not")(lambda value: bytes(255 - octet for octet in value))
implements("macaddr_and", "macaddr8_and")(lambda a, b: bytes(map(operator.and_, a, b)))
implements("macaddr_or", "macaddr8_or")(lambda a, b: bytes(map(operator.or_, a, b)))
implements("macaddr_trunc")(lambda value: value[:3] + bytes(3))
implements("macaddr8_trunc")(lambda value: value[:3] + bytes(5))
implements("macaddr8_set7bit")(lambda value: bytes((value[0] | 2,)) + value[1:])
implements("macaddrtomacaddr8")(widened)


@implements("macaddr8tomacaddr")
def macaddr_of(value: bytes) -> bytes:
    """Convert a macaddr8 back to the macaddr from which it was widened."""
    if value[3:5] != b"\xff\xfe":
        raise QueryError(
            "macaddr8 data out of range to convert to macaddr",
            "22003",
            hint="Only addresses that have FF and FE as values in the 4th and 5th bytes from the left, for example "
            "xx:xx:xx:ff:fe:xx:xx:xx, are eligible to be converted from macaddr8 to macaddr.",
        )
    return value[:3] + value[5:]
