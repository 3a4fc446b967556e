"""Splits a command of raftdeck that stands in a file or a script, by the rules of the shell and the command line.

The shell's rules are `shlex`: quotes and backslashes, but no variables and no patterns. The command line's rules are
click's: options may stand anywhere, `--flag=value` is `--flag value`, a value may begin with a dash, a repeated option
keeps its last value, and `--` ends the options.
"""

import shlex
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, override

from cluster.common.exits import UsageError
from cluster.common.text.suggestions import did_you_mean


class Command(ABC):
    """A parsed command. Its text is what a person would type after `raftdeck`, and parses to an equal value."""

    __slots__ = ()

    @property
    @abstractmethod
    def words(self) -> list[str]:
        """The arguments of `raftdeck`."""

    @override
    def __str__(self) -> str:
        return shlex.join(self.words)


def split_command(line: str) -> list[str]:
    """Return the words of a command, without a leading `raftdeck`. Raises `UsageError`."""
    try:
        words = shlex.split(line)
    except ValueError as error:
        raise UsageError(f"{line!r}: {str(error).lower()}; quote it as in a shell") from None
    return words[1:] if words[:1] == ["raftdeck"] else words


class Given(NamedTuple):
    """The words after a verb."""

    arguments: list[str]
    values: dict[str, str]
    """By flag."""
    switches: set[str]


@dataclass(frozen=True, slots=True)
class Syntax:
    """The options of a verb."""

    verb: str
    flags: Collection[str] = ()
    """The options that take a value."""
    switches: Collection[str] = ()
    synonyms: Mapping[str, str] = field(default_factory=dict)
    continues: Callable[[str, str, str], bool] = lambda _flag, _text, _word: False
    """Given a flag (empty for an argument), its text so far and the next word: whether that word belongs to the text.

    Stored scenarios have values with spaces but without quotes, such as `--sync-ms 4 ms`.
    """

    def read(self, words: Sequence[str]) -> Given:
        """Sort the words after the verb. Raises `UsageError`."""
        given, rest = Given([], {}, set()), list(words)
        while rest:
            word = rest.pop(0)
            if word == "--":
                given.arguments.extend(rest)
                break
            if not _is_option(word):
                given.arguments.append(self._whole("", word, rest))
                continue
            flag, attached = self._flag_in(word)
            if flag in self.switches:
                if attached is not None:
                    raise UsageError(f"{self.verb} {flag} takes no value")
                given.switches.add(flag)
            elif attached is not None:
                given.values[flag] = self._whole(flag, attached, rest)
            elif rest:
                given.values[flag] = self._whole(flag, rest.pop(0), rest)
            else:
                raise UsageError(f"{self.verb} {flag} needs a value")
        return given

    def _flag_in(self, word: str) -> tuple[str, str | None]:
        """Return the flag of an option, and the value that is part of the same word."""
        if word.startswith("--"):
            typed, separator, value = word.partition("=")
            attached = value if separator else None
        else:
            typed, attached = word[:2], word[2:] or None
        known = [*self.flags, *self.switches]
        if (flag := self.synonyms.get(typed, typed)) not in known:
            shown = word.partition("=")[0]
            near = did_you_mean(shown, known) or did_you_mean(shown.lstrip("-"), known)
            raise UsageError(
                f"{self.verb} has no option {shown:.40}; it has: {', '.join(known) or 'none'}{near}"
            )
        return flag, attached

    def _whole(self, flag: str, text: str, rest: list[str]) -> str:
        """Take the words that continue a text from the front of `rest`."""
        while rest and not _is_option(rest[0]) and self.continues(flag, text, rest[0]):
            separator = "" if text.endswith(",") else " "
            text += separator + rest.pop(0)
        return text


def _is_option(word: str) -> bool:
    return word.startswith("-") and word != "-"
