"""A short text as a QR code (ISO/IEC 18004) for a terminal, so that a phone can take it from there. Pure.

Only what links need: bytes, the lowest level of error correction, and the sizes whose data is one block (versions 1 to 5).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise

_DATA_BYTES = (19, 34, 55, 80, 108)
"""By version, from 1 on."""
_CHECK_BYTES = (7, 10, 15, 20, 26)

LONGEST = _DATA_BYTES[-1] - 2
"""Bytes of a text that fits."""

_QUIET = 2
"""Light modules around it; readers of today need no more."""

Grid = list[list[bool]]

_MASKS: tuple[Callable[[int, int], bool], ...] = (
    lambda y, x: (y + x) % 2 == 0,
    lambda y, x: y % 2 == 0,
    lambda y, x: x % 3 == 0,
    lambda y, x: (y + x) % 3 == 0,
    lambda y, x: (y // 2 + x // 3) % 2 == 0,
    lambda y, x: y * x % 2 + y * x % 3 == 0,
    lambda y, x: (y * x % 2 + y * x % 3) % 2 == 0,
    lambda y, x: ((y + x) % 2 + y * x % 3) % 2 == 0,
)


def in_terminal(text: str) -> str:
    """The code as lines of half blocks, dark on light whatever the terminal's colours; "" for a text that is too long."""
    if len(text.encode()) > LONGEST:
        return ""
    grid = code_of(text)
    width = len(grid) + 2 * _QUIET
    empty = [False] * width
    side = [False] * _QUIET
    rows = [empty] * _QUIET + [side + row + side for row in grid] + [empty] * (_QUIET + 1)
    pairs = zip(rows[::2], rows[1::2], strict=False)
    return "\n".join(f"\033[30;107m{''.join(map(_half, upper, lower))}\033[0m" for upper, lower in pairs)


def _half(upper: bool, lower: bool) -> str:
    return " ▄▀█"[2 * upper + lower]


def code_of(text: str) -> Grid:
    """The modules of the smallest code for the text, row by row; True is dark."""
    data = text.encode()
    version = next(number for number, room in enumerate(_DATA_BYTES) if len(data) <= room - 2)
    bits = _bits(_with_check(_packed(data, _DATA_BYTES[version]), _CHECK_BYTES[version]))
    size = 21 + 4 * version
    fixed = _patterns(size)
    return min((_filled(fixed, size, bits, number) for number in range(len(_MASKS))), key=_monotony)


def _packed(data: bytes, room: int) -> bytes:
    """Mode (bytes), length and data, half a byte out of step, then padding."""
    whole = int.from_bytes(bytes([0x40 | len(data) >> 4, (len(data) & 15) << 4]), "big") << 8 * len(data)
    whole |= int.from_bytes(data, "big") << 4
    packed = whole.to_bytes(len(data) + 2, "big")
    return packed + bytes([0xEC, 0x11] * room)[: room - len(packed)]


def _times(one: int, other: int) -> int:
    """The product in the field of 256 elements that the standard names."""
    product = 0
    while other:
        product ^= one * (other & 1)
        one = one << 1 ^ (0x11D if one & 0x80 else 0)
        other >>= 1
    return product


def _with_check(data: bytes, number: int) -> bytes:
    """The data, and what a reader restores damaged parts from (Reed-Solomon)."""
    factors, root = [1], 1
    for _ in range(number):
        factors = [a ^ _times(b, root) for a, b in zip([*factors, 0], [0, *factors], strict=True)]
        root = _times(root, 2)
    rest = [*data, *[0] * number]
    for place in range(len(data)):
        first = rest[place]
        for step, factor in enumerate(factors):
            rest[place + step] ^= _times(factor, first)
    return data + bytes(rest[len(data) :])


def _bits(data: bytes) -> list[bool]:
    return [bool(byte >> place & 1) for byte in data for place in range(7, -1, -1)]


def _patterns(size: int) -> dict[tuple[int, int], bool]:
    """What is the same in every code of this size; the places for the format are light."""
    fixed = {(8, place): False for place in (*range(9), *range(size - 8, size))}
    fixed |= {(place, 8): False for place in (*range(9), *range(size - 8, size))}
    fixed |= {(6, place): place % 2 == 0 for place in range(8, size - 8)}
    fixed |= {(place, 6): place % 2 == 0 for place in range(8, size - 8)}
    for top, left in ((0, 0), (0, size - 7), (size - 7, 0)):
        for y in range(-1, 8):
            for x in range(-1, 8):
                if 0 <= top + y < size and 0 <= left + x < size:
                    ring = max(abs(y - 3), abs(x - 3))
                    fixed[top + y, left + x] = ring not in (2, 4)
    if size > 21:
        centre = size - 7
        for y in range(-2, 3):
            for x in range(-2, 3):
                fixed[centre + y, centre + x] = max(abs(y), abs(x)) != 1
    fixed[size - 8, 8] = True
    return fixed


def _path(size: int) -> Iterator[tuple[int, int]]:
    """The order of the bits: up and down in columns of two, from the right, but for the column of the pattern."""
    up = True
    for right in (*range(size - 1, 6, -2), 5, 3, 1):
        for y in range(size - 1, -1, -1) if up else range(size):
            yield y, right
            yield y, right - 1
        up = not up


def _filled(fixed: dict[tuple[int, int], bool], size: int, bits: Sequence[bool], number: int) -> Grid:
    """The code with one of the masks, and the format that names it."""
    mask, left = _MASKS[number], iter(bits)
    modules = dict(fixed)
    for y, x in _path(size):
        if (y, x) not in fixed:
            modules[y, x] = next(left, False) ^ mask(y, x)
    form = _format(number)
    first = [*((8, x) for x in (0, 1, 2, 3, 4, 5, 7, 8)), *((y, 8) for y in (7, 5, 4, 3, 2, 1, 0))]
    second = [*((y, 8) for y in range(size - 1, size - 8, -1)), *((8, x) for x in range(size - 8, size))]
    for places in (first, second):
        modules |= dict(zip(places, form, strict=True))
    return [[modules[y, x] for x in range(size)] for y in range(size)]


def _format(mask: int) -> list[bool]:
    """Level and mask with their own check bits, the highest first."""
    data = 0b01 << 3 | mask
    rest = data << 10
    for place in range(14, 9, -1):
        if rest >> place & 1:
            rest ^= 0b10100110111 << place - 10
    whole = (data << 10 | rest) ^ 0b101010000010010
    return [bool(whole >> place & 1) for place in range(14, -1, -1)]


def _monotony(grid: Grid) -> int:
    """Neighbours that are alike: what readers like least."""
    columns = [list(column) for column in zip(*grid, strict=True)]
    return sum(a == b for row in (*grid, *columns) for a, b in pairwise(row))
