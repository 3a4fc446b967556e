"""Lets commands that run in the scratch directory find the user's programs in the working directory.

Only the name of a program, or of an interpreter's script, gets an absolute path. Any other argument stays as it is,
because the command may write to it: `gzip notes.py` must not reach the user's own file.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

_SHELL: Final = re.compile(r"(ba|da|k|z)?sh")
_INTERPRETER: Final = re.compile(
    rf"{_SHELL.pattern}|(python|pypy|ruby|perl|php|lua|tclsh)[\d.]*|node|deno|bun|java|go|uv|poetry|Rscript"
)
_INLINE_CODE: Final = re.compile(r"-[A-Za-z]{0,2}[cemE]|-[A-Za-z]?[mi].*|--eval")
"""After such an option an interpreter has its program, and the other words are data."""
_BEFORE_SCRIPT: Final = re.compile(r"-.*|run")
_WITH_VALUE: Final = ("-X", "-W", "-I", "-o", "-cp", "-classpath")
_PREFIX: Final = re.compile(
    r"\w+=.*|-.*|[\d.]+[smh]?|[!{]|if|then|else|elif|while|until|do|exec|env|time|timeout|nice|setsid|nohup|stdbuf",
    re.DOTALL,
)
"""What can stand before the name of a program."""
_TOKEN: Final = re.compile(
    r"""(?P<end>[;&|()\n`])|\d*[<>]+&?\s*[^\s;&|()]*|(?P<word>(?:\\.|'[^']*'|"(?:\\.|[^"\\])*"|[^\s;&|()`<>'"\\])+)"""
)
"""The end of a simple command, a redirection, or a word."""
_SUBSTITUTION: Final = re.compile(r"(?<=[^\\]\$\()[^()]*")


class Scripts:
    """Rewrites commands. A name that exists in the scratch directory means that file."""

    def __init__(self, home: Path, scratch: Path) -> None:
        self._home, self._scratch = home, scratch
        self.imports_from_home = False
        """A command has `python -m` or `python -c`, which look for modules in the working directory."""

    def in_words(self, words: Sequence[str]) -> list[str]:
        """Return a command with the absolute paths of its program and its script."""
        changed = dict(self._changes(words))
        return [changed.get(index, word) for index, word in enumerate(words)]

    def in_line(self, line: str) -> str:
        """As `in_words`, for each command in a line of the shell."""
        commands: list[list[re.Match[str]]] = [[]]
        for token in _TOKEN.finditer(line.partition("<<")[0]):  # a here-document is data
            if token["end"]:
                commands.append([])
            elif token["word"]:
                commands[-1].append(token)
        for tokens in reversed(commands):
            words = ["".join(shlex.split(token[0])) for token in tokens]
            changed = dict(self._changes(words))
            for index, token in reversed(list(enumerate(tokens))):
                text = token[0]
                if "$" in text and text != f"'{words[index]}'":
                    if text.startswith('"'):
                        text = _SUBSTITUTION.sub(lambda inner: self.in_line(inner[0]), text)
                elif changed.get(index, words[index]) != words[index]:
                    text = shlex.quote(changed[index])
                line = line[: token.start()] + text + line[token.end() :]
        return line

    def _changes(self, words: Sequence[str]) -> Iterator[tuple[int, str]]:
        first = next((i for i, word in enumerate(words) if not _PREFIX.fullmatch(word)), None)
        if first is None:
            return
        if os.sep in words[first] and self._is_only_at_home(words[first]):
            yield first, str(self._home / words[first])
        if not _INTERPRETER.fullmatch(name := os.path.basename(words[first])):
            return
        for index, word in enumerate(words[first + 1 :], first + 1):
            if _INLINE_CODE.fullmatch(word):
                self.imports_from_home |= name.startswith(("python", "pypy"))
                if _SHELL.fullmatch(name) and word.endswith("c") and words[index + 1 :]:
                    yield index + 1, self.in_line(words[index + 1])
                return
            if _BEFORE_SCRIPT.fullmatch(word) or words[index - 1] in _WITH_VALUE:
                continue
            if self._is_only_at_home(word):
                yield index, str(self._home / word)
            elif words[index - 1] == "run":  # as in `uv run python save.py`
                yield from ((index + i, new) for i, new in self._changes(words[index:]))
            return

    def _is_only_at_home(self, word: str) -> bool:
        return os.path.isfile(self._home / word) and not os.path.lexists(self._scratch / word)
