"""Reads a prediction as people type it: "5 s", "4,5", "about 20k", "two", or words of a choice. Pure."""

import re
from typing import Final

from dashboard.course.lesson import Step, number_of
from wal.common.quantities import refuse_thousands

_TYPED: Final = re.compile(r"(?:about|[~≈])? ?([\d.,][\d.,_ ]*)(?:([kKM])\b)? ?(.*?)\.?")
_SCALES: Final = (
    {
        "us µs microseconds": 1e-6, "ms milliseconds": 1e-3, "s sec secs seconds": 1,
        "min mins minutes": 60, "h hrs hours": 3_600, "d days": 86_400,
    },
    {"b bytes": 1, "kb": 1e3, "mb": 1e6, "gb": 1e9, "kib": 1 << 10, "mib": 1 << 20, "gib": 1 << 30},
    {"kb/s": 1e3, "mb/s": 1e6, "gb/s": 1e9},
)  # fmt: skip
"""Units that can be converted into each other."""
_COUNTS: Final = "zero one two three four five six seven eight nine ten eleven twelve"
_WORDS: Final = {word: str(count) for count, word in enumerate(_COUNTS.split())} | {
    "none": "0",
    "never": "0",
    "half": "0.5",
    "once": "1",
    "twice": "2",
}


def prediction_of(typed: str, step: Step) -> str | None:
    """Return the choice that a learner means, or the number in the step's unit; None if that is not clear."""
    if step.number:
        in_digits = " ".join(_WORDS.get(word.lower(), word) for word in typed.split())
        return _number(in_digits, step.unit)
    # A choice can be given by its text, its number, its beginning, or some of its words.
    if typed in step.answers:
        return typed
    by_number = {str(number): choice for number, choice in enumerate(step.answers, 1)}
    if by_number.get(typed):
        return by_number[typed]
    candidates = [choice for choice in step.answers if choice.lower().startswith(typed.lower())]
    if not candidates:
        words = set(typed.lower().split())
        candidates = [choice for choice in step.answers if words <= set(choice.lower().split())]
    return candidates[0] if len(candidates) == 1 else None


def _number(typed: str, unit: str) -> str | None:
    """Convert a typed amount, such as "1,5 s", to a number in `unit`; None if it is unclear."""
    found = _TYPED.fullmatch(typed)
    if found is None:
        return None
    digits, multiplier, typed_unit = found.groups(default="")
    digits = re.sub(r"(?<=\d)[ _](?=\d{3}\b)", "", digits.strip())  # "20 000" is 20000
    try:
        refuse_thousands(digits)  # "1.500" can mean 1500 or 1.5
    except ValueError:  # the learner is asked again
        return None
    if re.fullmatch(r"0?,\d+|\d+,\d{1,2}", digits):  # a decimal comma
        digits = digits.replace(",", ".")
    digits += multiplier.replace("K", "k")
    value = number_of(digits)
    factor = _factor(typed_unit.lower(), unit.lower())
    if value is None or factor is None:
        return None
    # Keep the learner's spelling, such as "20k", unless the unit must be converted.
    return digits if factor == 1 else f"{value * factor:,.9f}".rstrip("0").rstrip(".")


def _factor(typed: str, unit: str) -> float | None:
    """Return the factor that converts the typed unit to the step's unit; None if they measure different things."""
    singular = unit.removesuffix("s") if len(unit) > 2 else unit  # "ms" is no plural
    # No unit, or another spelling of the step's unit, such as its first word, needs no conversion.
    if typed in ("", unit, singular, *unit.split()[:1]):
        return 1
    if typed in ("x", "×", "times") and unit in ("", "times"):
        return 1
    if unit.endswith("/s") and typed in ("/s", "per second", unit.removesuffix("/s")):
        return 1
    for scale in _SCALES:
        sizes = {name: size for names, size in scale.items() for name in names.split()}
        plural = f"{typed}s" if len(typed) > 2 else typed  # "m" is not "ms"
        if unit in sizes and (size := sizes.get(typed) or sizes.get(plural)):
            return size / sizes[unit]
    return None
