"""Removes private data from texts, for a bug report (`cluster.operate.bundle`).

A log file can contain anything: the message of an exception may quote a key, a value or a token. No
list of forbidden things is complete, so this works the other way round. A word stays only if it is a
short number, or if raftdeck's own source code or the operating system uses it. Quoted text and paths
go even if they consist of such words.
"""

import builtins
import contextlib
import errno
import os
import platform
import re
import signal
import sys
import sysconfig
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import Any, Final

import psutil

from cluster.common.files.paths import run_root
from wal.common.installation import PACKAGES, ROOT

GONE: Final = "[…]"
_WORD: Final = re.compile(r"\w+")
_NUMBER: Final = re.compile(r"[cnt]?[0-9]{1,13}(ms|s)?")
"""As n3, 80ms, or a time in ms since 1970, which has 13 digits."""
_CHAIN: Final = re.compile(r"(?<![\w:.,-])(?!\d{4}-\d\d-\d\d\b)\+?\d+(?:[ -]\d+){2,}")
"""Three or more numbers in a row, as of a card or a telephone. A date is none."""
_ASSIGNED: Final = re.compile(r"(?<=\w=)(?!\d{1,13}\b)\S+")
_ERROR_NAME: Final = re.compile(r"[A-Z][A-Za-z]{0,40}(Error|Exception)")
_PRIVATE_KEYS: Final = frozenset({"log"})
"""The user chooses these values: the names of logs."""
_QUOTED: Final = re.compile(r"""(?<!\w)(?<!File )b?(['"])(?:\\.|(?!\1).)*(?:\1|$)""", re.M)
"""To the end of the line if the quote is not closed. The file of a traceback is left to `_PATH`."""
_PATH: Final = re.compile(r"""(?:(?<![\w>])/|<HOME>/)[^\s"',;)]+""")


class Redactor:
    """Cleans the texts of one cluster."""

    def __init__(self, data_dir: Path, harmless: Iterable[str] = ()) -> None:
        """The words in `harmless` stay too."""
        places = {
            str(Path.home()): "<HOME>",
            sys.prefix: "<PYTHON>",
            sysconfig.get_path("stdlib"): "<PYTHON>",
            str(ROOT): "<RAFTDECK>",
            str(run_root()): "<RUN>",
            str(data_dir): "<DATA>",
        }
        self._places = sorted(places.items(), key=lambda place: -len(place[0]))
        self._words = _known_words().union(harmless)
        self.text = cache(self._text)
        """Return a text without private data. Frames repeat a few texts very often."""

    def document(self, value: Any) -> Any:
        """Return a JSON document with every text cleaned. Its keys are raftdeck's own, and stay."""
        if isinstance(value, dict):
            return {
                key: GONE if key in _PRIVATE_KEYS and isinstance(each, str) else self.document(each)
                for key, each in value.items()
                if key != "contents"  # of the newest entries, which hold the user's keys and values
            }
        if isinstance(value, list | tuple):
            return [self.document(each) for each in value]
        return self.text(value) if isinstance(value, str) else value

    def _text(self, text: str) -> str:
        for place, name in self._places:
            if place != os.sep:  # the home directory of some service accounts
                text = re.sub(re.escape(place) + r"(?![\w-])", name, text)
        text = _PATH.sub("<PATH>", _QUOTED.sub(GONE, text))
        return re.sub(r"\S+", self._if_known, _CHAIN.sub(GONE, _ASSIGNED.sub(GONE, text)))

    def _if_known(self, found: re.Match[str]) -> str:
        """Judge all between two spaces as a whole: the parts of a secret key may look like words."""
        words = _WORD.findall(found[0])
        is_known = all(
            word in self._words or _NUMBER.fullmatch(word) or _ERROR_NAME.fullmatch(word)
            for word in words
        )
        return found[0] if is_known else GONE


def _known_words() -> frozenset[str]:
    texts = [
        *(path.read_text("utf-8") for name in PACKAGES for path in (ROOT / name).rglob("*.py")),
        "Traceback (most recent call last) During handling of the above exception, another occurred",
        *dir(builtins),
        *sys.stdlib_module_names,
        *signal.Signals.__members__,
        *(f"Errno {name} {os.strerror(number)}" for number, name in errno.errorcode.items()),
        platform.platform(),
    ]
    with contextlib.suppress(OSError):  # then `doctor`'s kind of file system may be removed
        texts += [mount.fstype.partition(".")[0] for mount in psutil.disk_partitions(all=True)]
    pieces = {
        piece for text in texts for piece in text.split()
    }  # a list of all words would take 50 MB
    return frozenset(_WORD.findall(" ".join(pieces)))
