"""Finds the scripts that a user's command names, and tells if one was saved in a way that breaks it.

raftdeck reads a text file however it was saved (`common.text.plain`). But a script is read by the kernel and its interpreter,
which blame something else for Windows line ends, a byte order mark or UTF-16. So every launcher of a user's command
calls `check_scripts`. It refuses only what cannot start, and warns of the rest.

A crash test runs commands in a scratch directory, so `Scripts` also lets them find the user's programs in the working
directory. Only the name of a program, or of an interpreter's script, gets an absolute path. Any other argument stays
as it is, because the command may write to it: `gzip notes.py` must not reach the user's own file.
"""

import json
import logging
import os
import re
import shlex
import shutil
from collections.abc import Iterator, Sequence
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from cluster.common.exits import UsageError
from cluster.common.text.plain import printable

_SHELL: Final = re.compile(r"(ba|da|k|z)?sh")
_INTERPRETER: Final = re.compile(
    rf"{_SHELL.pattern}|(python|pypy|ruby|perl|php|lua|tclsh)[\d.]*|node|deno|bun|java|go|uv|poetry|Rscript"
)
_INLINE_CODE: Final = re.compile(r"-[A-Za-z]{0,2}[cemE]|-[A-Za-z]?[mi].*|--eval")
"""After such an option an interpreter has its program, and the other words are data."""
_SHELL_CODE: Final = re.compile(r"-[A-Za-z]*c[A-Za-z]*")
"""The same for a shell, to which -e and -m mean something else."""
_BEFORE_SCRIPT: Final = re.compile(r"-.*|run")
_WITH_VALUE: Final = ("-X", "-W", "-I", "-o")
_CLASS_PATHS: Final = ("-cp", "-classpath", "--class-path", "-p", "--module-path")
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
_BEGIN_BYTES: Final = 64 << 10
_WEBASSEMBLY: Final = b"\0asm"
"""The first bytes of a program, although they are also valid UTF-16."""
_CR_IN_INTERPRETER: Final = re.compile(rb"#![ \t]*(\S*/env[ \t]+)?[^\s-]\S*\r")
"""The kernel, or env, takes the carriage return for the end of the interpreter's name."""


class Flaw(NamedTuple):
    """What is wrong with the way in which a script was saved, and the remedy."""

    text: str
    is_fatal: bool
    """Whether the script cannot start. Otherwise it may work, or do something else than it says."""


def flaw_of(path: Path, interpreter: str = "") -> Flaw | None:
    """Look at a file that is run by an interpreter with this name, or else by itself."""
    try:
        with path.open("rb") as file:
            begin = file.read(_BEGIN_BYTES)
    except OSError:  # the start reports it, unless it is a program that may only be executed
        return None
    if begin.startswith(_WEBASSEMBLY):
        return None
    name = printable(os.path.abspath(path))
    first_line = begin.partition(b"\n")[0] if begin.startswith(b"#!") and not interpreter else b""
    if first_line:
        is_for_shell = any(_SHELL.fullmatch(x) for x in re.split(r"[/\s]", os.fsdecode(first_line)))
    else:
        is_for_shell = not interpreter or _SHELL.fullmatch(interpreter) is not None
    encoding = json.detect_encoding(begin)
    if not encoding.startswith("utf-8") and "\0" not in begin.decode(encoding, "replace"):
        text = f"{name} is saved as {encoding[:6].upper()}; save it as UTF-8 with Unix line ends"
        return None if interpreter.startswith("perl") else Flaw(text, True)
    if encoding == "utf-8-sig" and is_for_shell:
        text = f"{name} begins with a byte order mark, which spoils its first line; save it as UTF-8 without one"
        return Flaw(text, not interpreter)
    lines = begin if is_for_shell and b"\0" not in begin else first_line
    if b"\r\n" in lines or lines.endswith(b"\r") or (b"\r" in lines and b"\n" not in lines):
        kind = "Windows line ends (CRLF)" if b"\r\n" in begin else "carriage returns as line ends"
        text = (
            f"{name} has {kind}, which become part of its words; save it with Unix line ends (LF)"
        )
        return Flaw(text, _CR_IN_INTERPRETER.match(first_line) is not None)
    return None


@lru_cache(maxsize=64)
def _warn(flaw: Flaw) -> None:
    logging.getLogger(__name__).warning("warning: %s", flaw.text)


def check_scripts(words: Sequence[str], directory: Path = Path()) -> None:
    """Check a command that runs in a directory. Raises `UsageError`."""
    scripts = Scripts(directory, directory)
    scripts.in_words(words)
    scripts.check(words)


class Scripts:
    """Rewrites commands. A name that exists in the scratch directory means that file."""

    def __init__(self, home: Path, scratch: Path) -> None:
        self._home, self._scratch = home, scratch
        self.imports_from_home = False
        """A command has `python -m` or `python -c`, which look for modules in the working directory."""
        self.runs_java = False
        """A command has `java`, which without options looks for classes in the working directory."""
        self.flaws: dict[Path, Flaw] = {}
        """Those of the scripts in all commands so far."""

    def check(self, words: Sequence[str] = ()) -> None:
        """Raise `UsageError` if these words, which `in_words` has seen, cannot start. Warn of other flaws."""
        is_interpreted = bool(words) and _INTERPRETER.fullmatch(os.path.basename(words[0]))
        program = [x if os.sep in x else shutil.which(x) or x for x in words[:1]]
        needed = [self._place_of(x) for x in (*program, *(words[1:2] if is_interpreted else ()))]
        for path, flaw in self.flaws.items():
            if flaw.is_fatal and path in needed:
                raise UsageError(flaw.text)
        for flaw in self.flaws.values():
            _warn(flaw)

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
        if program := words[first] if os.sep in words[first] else shutil.which(words[first]):
            self._look_at(program)
        if os.sep in words[first] and self._is_only_at_home(words[first]):
            yield first, str(self._home / words[first])
        if not _INTERPRETER.fullmatch(name := os.path.basename(words[first])):
            return
        if name == "java":
            yield from self._changes_for_java(words, first)
            return
        for index, word in enumerate(words[first + 1 :], first + 1):
            if (_SHELL_CODE if _SHELL.fullmatch(name) else _INLINE_CODE).fullmatch(word):
                self.imports_from_home |= name.startswith(("python", "pypy"))
                if _SHELL.fullmatch(name) and word.endswith("c") and words[index + 1 :]:
                    yield index + 1, self.in_line(words[index + 1])
                return
            if _BEFORE_SCRIPT.fullmatch(word) or words[index - 1] in _WITH_VALUE:
                continue
            self._look_at(word, name)
            if self._is_only_at_home(word):
                yield index, str(self._home / word)
            elif words[index - 1] == "run":  # as in `uv run python save.py`
                yield from ((index + i, new) for i, new in self._changes(words[index:]))
            return

    def _changes_for_java(self, words: Sequence[str], first: int) -> Iterator[tuple[int, str]]:
        self.runs_java = True
        for index, word in enumerate(words[first + 1 :], first + 1):
            option, _, places = word.partition("=")
            if words[index - 1] in _CLASS_PATHS:
                yield index, self.class_path(word)
            elif places and option in _CLASS_PATHS:
                yield index, f"{option}={self.class_path(places)}"
            elif not word.startswith("-") and not words[index - 1].startswith("--add-"):
                if word.endswith(".java"):
                    self._look_at(word, "java")
                if self._is_only_at_home(word):
                    yield index, str(self._home / word)
                return

    def class_path(self, places: str) -> str:
        """Return a class path that also has its relative entries in the working directory. Java only reads them."""
        entries = places.split(os.pathsep)
        at_home = [str(self._home / x) for x in entries if not os.path.isabs(x)]
        return os.pathsep.join([*entries, *at_home])

    def _look_at(self, word: str, interpreter: str = "") -> None:
        path = self._place_of(word)
        if os.path.isfile(path) and (flaw := flaw_of(path, interpreter)):
            self.flaws[path] = flaw

    def _place_of(self, word: str) -> Path:
        return (self._home if self._is_only_at_home(word) else self._scratch) / word

    def _is_only_at_home(self, word: str) -> bool:
        return os.path.isfile(self._home / word) and not os.path.lexists(self._scratch / word)
