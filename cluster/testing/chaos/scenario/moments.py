"""The moments that a step can wait for, as in `when = "200ms after n2 starts"`. `play.watch` detects them."""

import re
from enum import StrEnum
from typing import Final, NamedTuple, override

from cluster.common.exits import UsageError
from cluster.common.scenario_terms import SECONDS_MAX
from cluster.common.text.suggestions import choices
from wal.common.quantities import decimal_text, read_quantity

ANY: Final = "any"
"""In `when`, it selects every node, also one that joins later."""
EACH: Final = "each"
"""Like `any`, but the command runs for every node, at that node's own moment."""
IT: Final = "it"
"""In a step with `when`, it selects the node that had the moment."""


class Trigger(StrEnum):
    """What a node does."""

    STARTS = "starts"
    LEADS = "becomes leader"
    FETCHES = "fetches a snapshot"
    CHANGES = "changes a file"
    SHRINKS = "shrinks a file"
    LOGS = "logs"

    @property
    def needs_files(self) -> bool:
        """Whether only the directory of a real process shows it."""
        return self in (Trigger.CHANGES, Trigger.SHRINKS, Trigger.LOGS)


class Moment(NamedTuple):
    """`delay_s` after a trigger on one of the selected nodes."""

    trigger: Trigger
    selector: str = ANY
    delay_s: float = 0.0
    pattern: str = ""
    """The regular expression that follows `logs`."""

    @override
    def __str__(self) -> str:
        """Return it as the value of `when`."""
        delay = f"{decimal_text(round(1000 * self.delay_s, 6))}ms after " if self.delay_s else ""
        return f"{delay}{self.selector} {self.trigger} {self.pattern}".rstrip()


def parse_moment(text: str) -> Moment:
    """Read the value of `when`. Raises `UsageError`."""
    found = re.fullmatch(r"(?:(\S+(?: (?!logs )\w+)?) after +)?(\S+) +(.+)", text.strip())
    if found is None or text.strip() in tuple(Trigger):
        raise UsageError(
            'when: name a node and what it does, as in "n2 starts" or "any logs ready"'
        )
    delay, selector, what = found.groups()
    word, _, pattern = what.partition(" ")
    if word == Trigger.LOGS:
        return Moment(Trigger.LOGS, selector, _seconds(delay), _checked(pattern.strip()))
    if what not in (valid := [one.value for one in Trigger]):
        raise UsageError(f"when: there is no event {what!r}{choices(what, valid)}")
    return Moment(Trigger(what), selector, _seconds(delay))


def _seconds(delay: str | None) -> float:
    try:
        seconds = read_quantity(delay or "0", "s")
    except ValueError as error:
        raise UsageError(f"when: the time before `after`: {error}") from None
    if not 0 <= seconds <= SECONDS_MAX:
        raise UsageError(f"when: the time before `after` must be from 0 to {SECONDS_MAX:g} s")
    return float(seconds)


def _checked(pattern: str) -> str:
    if not pattern:
        raise UsageError('when: logs needs a regular expression, as in "n1 logs replaying"')
    try:
        re.compile(pattern)
    except (re.error, OverflowError) as error:
        raise UsageError(f"when: {pattern!r} is not a regular expression: {error}") from None
    return pattern
