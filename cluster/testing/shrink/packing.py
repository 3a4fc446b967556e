"""Copies the user's files of a test into a folder, and rewrites its options so that they name no path or secret."""

import os
import re
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from cluster.common.text.masking import masked
from cluster.testing.chaos.plan.by_kind import setup_for
from cluster.testing.chaos.plan.plan import Plan
from cluster.testing.shrink.markdown import code

FILE_BYTES_MAX: Final = 25 << 20
"""What trackers commonly accept as an attachment."""
_IMPORT: Final = re.compile(r"^[ \t]*(?:from[ \t]+\.?(\w+)|import[ \t]+([\w., ]+))", re.M)
_BESIDE_RECIPE: Final = re.compile(
    r"""(?:\{recipe_dir\}/|\b(?:recipe|program|command)\s*=[\s\[]*["']+)([\w.*+@-][\w.*+@/-]*)"""
)
_KEY_FILE: Final = re.compile(
    r"(?i)\.(key|env|p12|pfx|jks|keystore|keytab|cookie|netrc)$|^\.env\.|keyfile$"
    r"|^\.?(secrets?|credentials?|passwords?)\.(py|toml)$"
)
_FLAG: Final = re.compile(
    r"--[a-zA-Z._-]*|--[a-z][a-z\d._-]*|-[a-zA-Z]|-(?![pa])[a-z]+([_-][a-z]+)+"
)
"""Not `-word`, which may be `-w` with a value, nor anything after `-p` or `-a`."""
_NAME: Final = re.compile(r"--(client-option|property)=[^=]+=|(--[\w.-]+|(-D)?[a-z._-]+)=(?=[^=])")
_HARMLESS: Final = re.compile(
    r"(?i)-?\d{1,3}0*(\.\d{1,3})?|\d{1,5}([mun]?s|h|%|[kmgt]i?b?)|1024|2048|4096|8192|65536|\{[a-z_.]+\}"
    r"|true|false|yes|no|on|off|none|all|always|never|everysec|auto|full|normal|a?sync|debug|info"
    r"|local|majority|quorum|serializable|linearizable|"
)
_LOGIN: Final = re.compile(r"(?i)(pw|pin|auth|key|code|login|^-[pa])=?$")
"""After such a name, even a harmless form may be a weak password."""


@dataclass(slots=True)
class Packer:
    """Fills one folder. Its methods raise OSError."""

    folder: Path
    needs: list[str] = field(default_factory=list)
    """What the reader must provide, as Markdown."""
    unchecked: list[str] = field(default_factory=list)
    """What was copied unchanged, and so may hold a secret."""
    _values: list[str] = field(default_factory=list)
    """Those that became variables."""
    _literals: set[bytes] = field(default_factory=set)
    """Quoted words of the copied files, such as the names of modes. The folder shows them anyway."""

    def hide(self, text: str, mask: str = "***") -> str:
        """Return a text without the values that became variables, and without their fields."""
        parts = {x for one in self._values for x in (one, *re.findall(r"[^\s:@=;,]{3,}", one))}
        for part in sorted(filter(None, parts), key=lambda x: (-len(x), x)):
            text = re.sub(rf"(?:(?<![\w\\])|(?<=\\[nrt])){re.escape(part)}(?!\w)", mask, text)
        return text

    def options(self, plan: Plan) -> list[str]:
        """Return the words that choose the nodes, quoted for a shell that runs in the folder."""
        if plan.bin:
            program, *arguments = plan.bin
            return ["--bin", self._program(program), *self._ending(arguments, "node")]
        if plan.program is None or (server := plan.program.server) is None:
            return []
        names = {name for one in (server, *server.members) for name in one.values}
        self.needs += [f"the variable {code(x[4:])}" for x in sorted(names) if x.startswith("env.")]
        options, words = [], iter(setup_for(plan.scenario.kind).options(plan.program))
        for word in words:
            if word == "--":
                options += self._ending(list(words))
            elif word == "--client":
                options += [word, shlex.quote(self.copy(Path(next(words)), "client"))]
            elif word == "--client-python":
                next(words)
                options += [word, '"${CLIENT_PYTHON:-python3}"']
                self.needs.append("the client's libraries, for `python3` or for `CLIENT_PYTHON`")
            elif word == "--network":
                options += [word, shlex.quote(next(words))]
            elif word == "--server":
                path = Path(next(words))
                is_recipe = path.suffix.lower() == ".toml"
                options += [
                    word,
                    shlex.quote(self.copy(path, "server") if is_recipe else server.name),
                ]
            else:
                options += self._arguments([word])
        return options

    def copy(self, path: Path, room: str) -> str:
        """Copy a file, with the files beside it that it uses. Return its path in the folder."""
        path = Path(os.path.abspath(path))
        files = [path]
        for source in files:
            name = os.path.join(room, os.path.relpath(source, path.parent))
            content = _content(source) if source.is_relative_to(path.parent) else None
            target = self.folder / name
            if content is None or (target.exists() and target.read_bytes() != content):
                self.needs.append(f"{code(name)}, which was not copied")
                continue
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_bytes(content)
            self._literals.update(re.findall(rb"""["']([a-z_-]+)["']""", content))
            self._note_unchecked(f"{room}/")
            if os.access(source, os.X_OK):
                target.chmod(0o755)
            used = {Path(os.path.abspath(one)) for one in used_by(source, content)}
            files += sorted(used.difference(files))
        return f"{room}/{path.name}"

    def _program(self, word: str) -> str:
        """An installed program, such as an interpreter, is named and not copied."""
        path = Path(word).expanduser()
        if path.is_file() and str(path.parent) not in os.get_exec_path():
            return shlex.quote(self.copy(path, "node"))
        self.needs.append(f"{code(path.name)} on the PATH")
        return shlex.quote(path.name)

    def _note_unchecked(self, place: str) -> None:
        if place not in self.unchecked:
            self.unchecked.append(place)

    def _ending(self, words: Sequence[str], room: str = "") -> list[str]:
        return ["--", *self._arguments(words, room)] if words else []

    def _arguments(self, words: Sequence[str], room: str = "") -> Iterator[str]:
        """A value becomes a variable, unless it is clearly harmless. With a `room`, files are copied there."""
        before = ""
        for word, shown in zip(words, masked(words), strict=True):
            is_secret = shown == "***" or (word[:2] != "--" and _LOGIN.search(before))
            prefix = found[0] if not is_secret and (found := _NAME.match(word)) else ""
            value, is_flag = word.removeprefix(prefix), not is_secret and _FLAG.fullmatch(word)
            is_plain = is_flag or _HARMLESS.fullmatch(value) or os.fsencode(value) in self._literals
            if shown == word and room and os.path.isfile(word):
                yield shlex.quote(self.copy(Path(word), room))
            elif is_plain and shown == word and not (is_secret or _LOGIN.search(prefix)):
                self._note_unchecked("the command in repro.sh and README.md")
                yield shlex.quote(word)
            else:
                yield self._variable(prefix, value, before)
            before = word if is_flag else ""

    def _variable(self, prefix: str, value: str, flag: str) -> str:
        self._values.append(value)
        name, place = f"VALUE_{len(self._values)}", code(prefix or flag or "--")
        self.needs.append(f"the variable `{name}`, with the value after {place}")
        return f'{prefix and shlex.quote(prefix)}"${{{name}:?see README.md}}"'


def _content(path: Path) -> bytes | None:
    """Return None for a directory, a large file, and one that looks like a secret."""
    if not path.is_file() or path.stat().st_size > FILE_BYTES_MAX or _KEY_FILE.search(path.name):
        return None
    content, option = path.read_bytes(), f"{path.stem}="
    # On a drive of Windows, every file is executable.
    is_program = os.access(path, os.X_OK) and (content.startswith(b"#!") or b"\0" in content)
    is_code = path.suffix in (".py", ".toml") or is_program
    is_secret = masked([option]) != [option] or b"PRIVATE KEY-----" in content
    return None if is_secret and not is_code else content


def used_by(path: Path, content: bytes) -> Iterator[Path]:
    """Yield what a recipe names, or what a Python file imports from its own directory."""
    text = content.decode(errors="replace")
    if path.suffix.lower() == ".toml":
        for pattern in _BESIDE_RECIPE.findall(text):
            if Path(pattern).parts:
                yield from path.parent.glob(re.sub(r"\*+", "*", pattern))
    elif path.suffix == ".py":
        for found in _IMPORT.finditer(text):
            for name in re.findall(r"(?:^|,) *(\w+)", found[1] or found[2]):
                yield from path.parent.glob(f"{name}.py")
                yield from path.parent.glob(f"{name}/**/*.py")
