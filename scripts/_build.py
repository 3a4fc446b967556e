"""The hook that builds the wheel: it puts the four packages below `raftdeck`, and renames their imports (ADR 25).

An editable installation gets only a copy of `dashboard/public`, as `raftdeck`, and imports the rest from the checkout.
"""

from __future__ import annotations

import io
import shutil
import tempfile
import tokenize
from pathlib import Path
from typing import Any

PACKAGES = ("cluster", "node", "wal", "dashboard")
NAME = "raftdeck"
_PUBLIC = "dashboard/public"
_BETWEEN_STATEMENTS = (tokenize.NEWLINE, tokenize.INDENT, tokenize.DEDENT)


def with_prefix(source: str) -> str:
    """Put "raftdeck." before our packages in every `from` statement. Nothing else changes, and no line moves.

    Raises ValueError for `import node`, which would bind another name with the prefix. This reads tokens instead of
    parsing, so that a Python that is too old gets as far as the installer's message about its version.
    """
    lines = io.StringIO(source).readlines()
    places: list[tuple[int, int]] = []
    statement: list[str] = []
    for token in tokenize.generate_tokens(io.StringIO(source).readline):
        if token.type in _BETWEEN_STATEMENTS or token.string in (";", ":"):
            statement = []
        elif token.type not in (tokenize.COMMENT, tokenize.NL):
            if token.string in PACKAGES and statement == ["from"]:
                places.append(token.start)
            elif (
                token.string in PACKAGES
                and statement[:1] == ["import"]
                and statement[-1] in ("import", ",")
            ):
                raise ValueError(f"line {token.start[0]}: use `from {token.string}... import`")
            statement.append(token.string)
    for number, column in reversed(places):
        line = lines[number - 1]
        lines[number - 1] = f"{line[:column]}{NAME}.{line[column:]}"
    return "".join(lines)


def assemble(checkout: Path, package: Path) -> None:
    """Make the directory `package` with all that a wheel installs."""
    caches = shutil.ignore_patterns("__pycache__", ".*")
    for name in PACKAGES:
        shutil.copytree(checkout / name, package / name, ignore=caches)
    for path in (package / _PUBLIC).iterdir():
        path.rename(package / path.name)
    (package / _PUBLIC).rmdir()
    for path in package.rglob("*.py"):
        try:
            path.write_bytes(with_prefix(path.read_bytes().decode()).encode())
        except ValueError as error:
            raise ValueError(f"{path.relative_to(package)}: {error}") from None
    shutil.copytree(checkout / "docs", package / "docs", ignore=caches)  # for `raftdeck docs`
    shutil.copy(checkout / "CHANGELOG.md", package)


def get_build_hook() -> type:
    """Return the hook to hatchling. `scripts/test` imports this module with a Python that lacks hatchling."""
    from hatchling.builders.hooks.plugin.interface import BuildHookInterface

    class OneName(BuildHookInterface):  # type: ignore[type-arg]  # they differ between hatchling's versions
        """Gives hatchling the files of the wheel."""

        def initialize(self, version: str, build_data: dict[str, Any]) -> None:
            """`version` is "editable" or "standard"."""
            self._scratch = tempfile.TemporaryDirectory(prefix="raftdeck-build-")
            if version == "editable":
                package = Path(self.root, _PUBLIC)
            else:
                package = Path(self._scratch.name, NAME)
                assemble(Path(self.root), package)
            build_data["force_include"][str(package)] = NAME

        def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
            """Remove the copies."""
            self._scratch.cleanup()

    return OneName
