"""The script that repeats a run."""

import shlex
import sysconfig
from pathlib import Path
from typing import Final

REPRO: Final = "repro.sh"


def write_repro(directory: Path, purpose: str, commands: str, *, uses_pytest: bool = False) -> None:
    """Write the script. It finds this environment's programs without its activation. Raises OSError.

    They come last on the path, so a user's `python` stays the same program. Only pytest must be this one.
    """
    places = [shlex.quote(sysconfig.get_path("scripts")), '"$PATH"']
    path = ":".join(places if uses_pytest else reversed(places))
    text = f"#!/bin/sh\n# {purpose}\nexport PATH={path}\n{commands}\n"
    script = directory / REPRO
    script.write_text(text, encoding="utf-8", errors="surrogateescape")
    script.chmod(0o700)
