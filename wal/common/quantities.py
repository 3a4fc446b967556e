"""Reads times, sizes and counts as people write them: `2s`, `1m 30s`, `10 MiB`, `10MB`, `10k`.

Options, settings, scenarios and log policies all use this parser. The caller names the unit in which it
wants the value, and a number without a unit already has that one.

In code, times are whole nanoseconds. `MS` and `SECOND` are the units for them: `250 * MS`.
"""

import re
import reprlib
from collections.abc import Mapping
from decimal import Decimal
from fractions import Fraction
from functools import lru_cache
from typing import Final, Literal, NamedTuple

Unit = Literal[
    "s", "ms", "us", "bytes", "KiB", "MiB", "MB", "bytes/s", "MB/s", "count", "count/s", "%"
]

MS: Final = 1_000_000
SECOND: Final = 1_000 * MS

TEXT_LENGTH_MAX: Final = 64
_PART: Final = re.compile(r"([0-9]+(?:_[0-9]+)*(?:\.[0-9]*)?|\.[0-9]+)\s*([^\s0-9.]*)\s*")
_THOUSANDS: Final = re.compile(r"\s*([1-9][0-9]{0,2})\.([0-9]{3})(?![0-9])([^0-9]*)")
"""In many languages, `1.000` is a thousand."""
_BITS: Final = re.compile(r"[KMGT]i?b")
"""`Mb` is megabits to some people and megabytes to others, so it is refused."""


class _Kind(NamedTuple):
    name: str
    examples: str
    factors: Mapping[str, int]


def _factors(*rows: tuple[str, int]) -> dict[str, int]:
    """Return the factor of each spelling. A row has the spellings of one unit, separated by spaces."""
    return {word: factor for words, factor in rows for word in words.split()}


_TIME: Final = _Kind(
    "time",
    "500ms, 2s or 1m",
    _factors(
        ("us µs μs", 1),
        ("ms msec", 10**3),
        ("s sec secs second seconds", 10**6),
        ("m min mins minute minutes", 60 * 10**6),
        ("h hr hour hours", 3_600 * 10**6),
        ("d day days", 86_400 * 10**6),
    ),
)
_SIZE: Final = _Kind(
    "size",
    "512B, 64KiB or 10MB",
    _factors(
        ("b byte bytes", 1),
        *((f"{letter} {letter}b", 1_000**power) for power, letter in enumerate("kmgt", 1)),
        *((f"{letter}i {letter}ib", 1_024**power) for power, letter in enumerate("kmgt", 1)),
    ),
)
_COUNT: Final = _Kind(
    "number", "500, 10k or 2M", _factors(("k K", 10**3), ("M", 10**6), ("G", 10**9))
)
_PERCENT: Final = _Kind("percentage", "50 or 50%", {"%": 1})
_KINDS: Final[Mapping[str, _Kind]] = {
    **dict.fromkeys(("s", "ms", "us"), _TIME),
    **dict.fromkeys(("bytes", "KiB", "MiB", "MB"), _SIZE),
    "count": _COUNT,
    "%": _PERCENT,
}
_UNITS_BY_WORD: Final[Mapping[str, Unit]] = {
    "s": "s", "seconds": "s", "ms": "ms", "us": "us",
    "bytes": "bytes", "kib": "KiB", "mib": "MiB", "mb": "MB", "rate": "count/s",
}  # fmt: skip


def unit_in_name(name: str) -> Unit:
    """Return the unit that a name states: "ms" for `election_ms_min`. Without one it is a count."""
    words = re.split(r"[-_]", name.lower())
    # This unit is spelled in three words, and the search below would stop at its "mb".
    if words[-3:] == ["mb", "per", "s"]:
        return "MB/s"
    return next((_UNITS_BY_WORD[word] for word in words if word in _UNITS_BY_WORD), "count")


def is_unit(word: str) -> bool:
    """Tell whether a word is a unit, as the `s` in `5 s`."""
    return any(_factor(kind, word.removesuffix("/s")) for kind in _KINDS.values())


def decimal_text(number: float) -> str:
    """Return all digits of a number, without an exponent, so that `read_quantity` returns the same value."""
    return f"{Decimal(str(number)).normalize():f}"


def read_quantity(text: str, unit: Unit) -> Fraction:
    """Parse a text such as "2s" or "10MB/s", and return its exact value in `unit`.

    For an invalid text, this raises a ValueError with examples of valid ones.
    """
    base = unit.removesuffix("/s")
    kind = _KINDS[base]
    rest = text.strip()
    if unit.endswith("/s"):
        rest = rest.removesuffix("/s")
        # A rate without a unit, such as "1.000/s", may be meant as a thousand. Warn about that.
        if rest[-1:].isdigit():
            note_thousands(text)
    value = _value_of(rest, kind, base)
    if value is None:
        raise ValueError(
            f"{reprlib.repr(text)} is not a valid {kind.name}; write it as {kind.examples}"
        )
    return value


def _value_of(text: str, kind: _Kind, base: str) -> Fraction | None:
    """Return the value of a text such as "1m 30s" in the unit `base`; None if the text is not valid."""
    if len(text) > TEXT_LENGTH_MAX:
        return None
    # Each part is a number and its unit: "1m 30s" gives [("1", "m"), ("30", "s")].
    parts = _PART.findall(text)
    if not parts or _PART.sub("", text):  # there is no number, or something besides the parts
        return None
    first_number, first_word = parts[0]
    # A bare number is already in the unit `base`.
    if len(parts) == 1 and not first_word:
        return Fraction(first_number)
    # Only a time may have several parts.
    if len(parts) > 1 and kind is not _TIME:
        return None
    total = Fraction(0)
    for number, word in parts:
        factor = _factor(kind, word)
        if not factor:
            return None
        total += Fraction(number) * factor
    # `total` is in the kind's smallest unit. The base "count" has no factor, and needs no conversion.
    return total / (_factor(kind, base) or 1)


def read_whole(text: str, unit: Unit) -> int:
    """Parse a text, and return its value in `unit` as an integer. Raise ValueError if it would need rounding."""
    value = read_quantity(text, unit)
    if value.denominator != 1:
        if unit.startswith("count"):
            raise ValueError(f"{text!r} is not an integer")
        unit_name = {"s": "seconds", "%": "percent"}.get(unit, unit)
        raise ValueError(f"{text!r} is not an integer number of {unit_name}")
    # Warn that "1.000" may be meant as a thousand. Other digits, as in "1.024kB", are taken as intended.
    if re.search(r"\.000", text):
        note_thousands(text)
    return int(value)


@lru_cache(maxsize=64)
def note_thousands(text: str) -> None:
    """Warn once about a text such as "1.000", whose point may be meant to separate thousands.

    The parser still reads a decimal point, because scripts print numbers in this form.
    """
    if found := _THOUSANDS.fullmatch(text):
        import logging

        whole, digits, unit = found.groups()
        small = f"{whole}.{digits}".rstrip("0").rstrip(".")
        logging.getLogger(__name__).warning(
            "note: %r is read as %s; if you mean %s, leave out the point",
            text,
            small + unit,
            whole + digits + unit,
        )


def refuse_thousands(text: str) -> None:
    """Raise ValueError for a text such as "1.500", which can mean 1500 or 1.5. The error suggests both spellings.

    Use this for interactive input, where the person can type the number again.
    """
    if found := _THOUSANDS.fullmatch(text):
        whole, digits, unit = found.groups()
        # Suggest the same decimal number with more or fewer than three digits after the point.
        if digits.endswith("0"):
            small = f"{whole}.{digits}".rstrip("0").rstrip(".")
        else:
            small = f"{whole}.{digits}0"
        raise ValueError(f"{text!r} is ambiguous; write {whole}{digits}{unit} or {small}{unit}")


def _factor(kind: _Kind, word: str) -> int:
    """Return the factor of a unit; 0 if the word is not a unit of this kind.

    Case is ignored, except where it changes the meaning: `m` is not a million, and `Mb` is not `MB`.
    """
    if kind is _TIME and word == "M":  # months to some people
        return 0
    # Look these up without lowering the case. "Mb" then matches nothing, and is refused as ambiguous.
    if kind is _COUNT or _BITS.fullmatch(word):
        return kind.factors.get(word, 0)
    return kind.factors.get(word.lower(), 0)
