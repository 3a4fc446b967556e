"""Recognises dates that are not written as in ISO 8601. They stay text, so they compare in the wrong order."""

from __future__ import annotations

import re
from typing import Final

_MONTH: Final = (
    "jan(?:uary)?|feb(?:ruary)?|mar(?:ch)?|apr(?:il)?|may|june?|july?|aug(?:ust)?|sep(?:tember)?"
    "|oct(?:ober)?|nov(?:ember)?|dec(?:ember)?"
)
_WEEKDAY: Final = "(?:mon|tues|wednes|thurs|fri|satur|sun)day|mon|tue|wed|thu|fri|sat|sun"
_WORD: Final = r"(?u:[^\W\d_]){3,12}"
_GAP: Final = "(?: de | of |[ ,./'\u00a0-]{1,3})"
_DAY: Final = r"\d\d?(?:st|nd|rd|th|er)?"
_CLOCK: Final = r"\d\d?:\d\d[\d:.,]*(?:\W?[ap]\.?m\.?)?(?: ?[a-z]{1,5})?(?: ?[+-][\d:]{1,5})?"
_DATES: Final = (
    rf"(?:{_DAY}{_GAP}{_WORD}|{_WORD}{_GAP}{_DAY}){_GAP}\d{{4}}",
    rf"(?:(?:{_DAY}|\d{{4}}){_GAP}?)?(?:{_MONTH}|sept)(?:{_GAP}?{_DAY})?{_GAP}?\d{{1,4}}",
    rf"(?:{_DAY}|\d{{4}}){_GAP}(?:{_MONTH})",
    r"\d\d?/\d\d?/\d\d|\d\d?[./-] ?\d\d?[./-] ?\d{4}|\d{4}[./年-] ?\d\d?[./月-] ?\d\d?[.日]?",
    r"(?:q\d[ /-]|\d\d?/)\d{4}",
)
LOCAL_DATE: Final = (
    rf"(?!\d{{4}}-\d\d-\d\d)(?i:(?:(?:{_WEEKDAY})\.?,? |{_WORD}, )?(?:{'|'.join(_DATES)})"
    rf"(?:(?:,? +| at |[T:]){_CLOCK}(?: \d{{4}})?(?: \(.*\))?)?)"
)
"""A pattern for a whole value, which may also have a weekday and a time."""
_DIRECTIVES: Final = {
    r"\d\d:\d\d:\d\d": "%T", r"\d\d:\d\d": "%R", r"\d{4}": "%Y", r"\d\d?": "%d", _WEEKDAY: "%A", _MONTH: "%B",
}  # fmt: skip
"""The engine's %A and %B also read abbreviations."""


def conversion(example: str) -> str:
    """Return the SQL that reads such a date: with its format, if the month's name leaves no doubt."""
    form = example
    for pattern, directive in _DIRECTIVES.items():
        form = re.sub(rf"\b(?:{pattern})\b", directive, form, count=1, flags=re.I)
    if not all(x in form for x in ("%Y", "%B", "%d")) or not re.fullmatch(r"(%\w|[ ,./-])+", form):
        return "to_date()"
    return f"to_{'timestamp' if ':' in example else 'date'}(…, '{form}')"
