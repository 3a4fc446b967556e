"""Writes a node's messages to stderr, which the supervisor sends to `nI/node.log`."""

import contextlib
import os
import time

_STDERR = 2


def say(text: str) -> None:
    """Write one line to stderr. If that fails, ignore the error: the node must continue.

    This does not use `print`, because a failed `print` is repeated at exit and changes the exit
    code.
    """
    with contextlib.suppress(OSError):
        line = f"{time.strftime('%H:%M:%S')} {text}\n"
        os.write(_STDERR, line.encode(errors="backslashreplace"))


def shortened(text: str, bytes_max: int) -> str:
    """Return a text with at most `bytes_max` bytes in UTF-8. A longer one is cut after a word, with "…".

    Cutting at a space keeps paths whole. That matters because the text may tell people to delete a path, and half a
    path names another file. Only a first word that exceeds the limit by itself is cut in the middle.
    """
    whole = text.encode(errors="replace")
    if len(whole) <= bytes_max:
        return whole.decode()
    cut = whole[: bytes_max - len(" …".encode())].decode(errors="ignore")
    words, space, _ = cut.rpartition(" ")
    return f"{words} …" if space else f"{cut}…"
