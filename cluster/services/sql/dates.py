"""Recognises dates that are not written as in ISO 8601. They stay text, so a query must not sort them."""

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
    r"\d\d?/\d\d?/\d\d|\d\d\.\d\d\.\d\d|\d\d?[./-] ?\d\d?[./-] ?\d{4}|\d{4}[./年-] ?\d\d?[./月-] ?\d\d?[.日]?",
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
_LOCAL_DATE: Final = re.compile(LOCAL_DATE)
ISO_DATE: Final = re.compile(
    r"\d{4}-\d\d-\d\d(?:(?P<gap>[T ])\d\d:\d\d(?P<seconds>:\d\d(?P<fraction>\.\d+)?)?"
    r"(?P<zone>Z|[+-]\d\d(?::?\d\d)?)?)?",
    re.ASCII,
)
_IN_DIGITS: Final = re.compile(
    r"(?P<first>\d+)(?P<gap>[./-] ?)(?P<second>\d\d?)(?P=gap)(?P<third>\d+)(?P<clock> \d\d?:\d\d(?::\d\d)?)?"
)
_MONTHS: Final = 12
_DATE_MAX: Final = 100
"""No date has so many characters."""
_DIGIT: Final = re.compile(r"\d")


def is_local_date(text: str) -> bool:
    """Tell whether a text is a date in another form than ISO's."""
    if len(text) > _DATE_MAX or not _DIGIT.search(text):  # much faster than the pattern
        return False
    return _LOCAL_DATE.fullmatch(text) is not None


def date_refusal(place: str, name: str, example: str) -> str:
    """Return the error for a query that needs the value of a local date, with the SQL that reads it. `name` is SQL."""
    function = "to_timestamp" if ":" in example else "to_date"
    calls = " or ".join(f"{function}({name}, '{x}')" for x in _formats(example))
    return (
        f"{place}: {name} has {example[:40]!r}, which is not a date in ISO form, so it compares as text."
        f" Convert it with {calls or f'{function}({name}, FORMAT)'}. To sort it as text, write CAST({name} AS VARCHAR)"
    )


def _formats(example: str) -> list[str]:
    """Return the formats that a date may have, if it has a usual form."""
    if found := _IN_DIGITS.fullmatch(example):
        first, second = int(found["first"]), int(found["second"])
        year = "%Y" if len(found["third"]) > len("yy") else "%y"
        orders = []
        if len(found["first"]) > len("dd"):
            orders.append(("%Y", "%m", "%d"))
        else:
            if second <= _MONTHS:
                orders.append(("%d", "%m", year))
            if first <= _MONTHS:
                orders.append(("%m", "%d", year))
        clock = ("", " %R", " %T")[example.count(":")]
        return [found["gap"].join(x) + clock for x in orders]
    form = example
    for pattern, directive in _DIRECTIVES.items():
        form = re.sub(rf"\b(?:{pattern})\b", directive, form, count=1, flags=re.I)
    is_whole = all(x in form for x in ("%Y", "%B", "%d")) and re.fullmatch(r"(%\w|[ ,./-])+", form)
    return [form] if is_whole else []
