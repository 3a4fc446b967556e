"""Hides passwords and tokens in a command line. Reports travel further than command lines, as into the logs of CI."""

import re
from collections.abc import Sequence
from typing import Final

HIDDEN: Final = "***"
_SECRET: Final = re.compile(
    r"(?i)passw|passphrase|secret|credential|jaas|oauthbearer\.config"
    r"|(pass|pwd|token|bearer|masterauth|cookie|authorization|user\.info|key\.pem)$"
    r"|(api|access|account|auth|private|master|encryption|license|keystore)[-_.]?key$"
)
"""In the name of an option, a property, a variable or a header whose whole value is secret."""
_LOGIN: Final = re.compile(r"(?i:user|login|auth)$|^-[a-zA-Z#]*[uU]$")
"""The name of an option or a variable whose value is NAME:PASSWORD, as in etcdctl and curl."""
_ATTACHED_LOGIN: Final = re.compile(r"-[a-zA-Z#]*?[uU][^\s:=]*:")
"""The beginning of curl's `-uNAME:PASSWORD`."""
_CERTIFICATE: Final = re.compile(r"\.(pem|crt|p12|pfx):(?!/)")
"""The end of the file in curl's `--cert FILE:PASSWORD`."""
_URL_TOKEN: Final = re.compile(r"(https?://)[^\s/:@]+(?=@)")
_NAME: Final = re.compile(r"""([\w.-]+)(=|\\?["']\s*:\s*|: +|(?<=Authorization):)""", re.IGNORECASE)
"""The name before a value: in an assignment, in JSON, in YAML or in a header."""
_URL_PASSWORD: Final = re.compile(
    r"""(://[^\s/:@]*:)(?!\d+(?:/|,\w+://))(?:(?!://).)+(?=@)|((?:^|[\s="'])[\w.-]+:)[^\s/]+(?=@[\w\[])"""
)
"""With or without a scheme. A password may contain / and @, but digits before a path are a port."""


def masked(words: Sequence[str]) -> list[str]:
    """Return the words with *** in place of each secret.

    A word may be a script, as after `sh -c`. Nobody knows where a secret ends there, so the rest of the word is hidden.
    """
    shown = []
    for at, word in enumerate(words):
        text = _URL_PASSWORD.sub(lambda found: (found[1] or found[2]) + HIDDEN, word)
        text = _URL_TOKEN.sub(rf"\1{HIDDEN}", text)
        start = _secret_start(words[max(0, at - 2) : at], text)
        shown.append(text if start is None else text[:start] + HIDDEN)
    return shown


def masked_line(line: str) -> str:
    """Return a line of the shell up to its first secret."""
    return masked([line])[0]


def _secret_start(before: Sequence[str], word: str) -> int | None:
    """Return where the first secret in a word begins. `before` are the two words that precede it."""
    starts = [_start_after_options(before, word), _start_after_name(word)]
    if found := _CERTIFICATE.search(word):
        starts.append(found.end())
    earlier: list[str] = []
    for piece in re.finditer(r"\S+", word):
        if earlier and (start := _start_after_options(earlier[-2:], piece[0])) is not None:
            starts.append(piece.start() + start)
        earlier.append(piece[0])
    return min((start for start in starts if start is not None), default=None)


def _start_after_options(before: Sequence[str], word: str) -> int | None:
    if found := _ATTACHED_LOGIN.match(word):
        return found.end()
    option = before[-1] if before else ""
    is_value = option.startswith("-") and "=" not in option and not word.startswith("--")
    if is_value and _SECRET.search(option):
        return 0
    adds_user = list(before) == ["user", "add"]  # etcdctl user add NAME:PASSWORD
    if adds_user or (is_value and _LOGIN.search(option)):
        return _after_colon(word, 0)
    return None


def _start_after_name(word: str) -> int | None:
    for found in _NAME.finditer(word):
        name, separator = found.groups()
        if _SECRET.search(name):
            return found.end()
        if separator == "=" and _LOGIN.search(name) and (start := _after_colon(word, found.end())):
            return start
    return None


def _after_colon(word: str, login_start: int) -> int | None:
    """Return where the password of NAME:PASSWORD begins."""
    found = re.compile(r"[^\s:&]*:").match(word, login_start)
    return found and found.end()
