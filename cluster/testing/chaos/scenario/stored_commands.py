"""Reads the commands in recordings and in the evidence of runs, whichever release has stored them.

Earlier releases stored no quotes: `client fail all Put --key it's here --for 1s`. There, a value reaches to the next flag
of its verb.
"""

import re
from contextlib import suppress

from cluster.common.exits import UsageError
from cluster.common.text.command_line import Command
from cluster.emulator.faults.options import OPTIONS
from cluster.emulator.faults.table import ACTIONS_BY_COMMAND
from cluster.testing.chaos.scenario.commands import Fault, parse_command, read_command


def printed_command(line: str) -> Command:
    """Read a line that raftdeck has printed. Raises `UsageError`.

    A line that would be printed differently today has no quotes, so its backslashes and spaces belong to its values.
    """
    with suppress(UsageError):
        if str(command := parse_command(line)) == line:
            return command
    return read_command(_unquoted_words(line))


def printed_fault(line: str) -> Fault:
    """Read the text of a fault's record (`FaultTruth.text`). Raises `UsageError`."""
    if not isinstance(command := printed_command(line), Fault):
        raise UsageError(f"{line!r} is not a fault")
    return command


def stored_command(line: str) -> Command:
    """Read the `do` of a step that has run. A person may have written it. Raises `UsageError`."""
    try:
        return parse_command(line)
    except UsageError:
        return read_command(_unquoted_words(line.removeprefix("raftdeck ")))


def _unquoted_words(line: str) -> list[str]:
    verb = ACTIONS_BY_COMMAND.get(" ".join(line.split()[:2]))
    if verb is None or not verb.options:
        return line.split()
    flags = "|".join(OPTIONS[name].flag for name in verb.options if name not in verb.arguments)
    head, *options = re.split(rf" (?=(?:{flags})(?: |$))", line)
    return [*head.split(), *(word for option in options for word in option.split(" ", 1))]
