"""The `sitecustomize` of a counted cluster. One SIGUSR2 starts cProfile, and the next one stops it.

A process confirms each signal with a file beside this one. Its name is the pid, and it has the calls so far.
"""

import cProfile
import json
import os
import signal
from collections import Counter
from pathlib import Path

_profile = cProfile.Profile()


def _start(*_: object) -> None:
    signal.signal(signal.SIGUSR2, _stop)
    _profile.clear()
    _confirm()
    _profile.enable()


def _stop(*_: object) -> None:
    _profile.disable()
    signal.signal(signal.SIGUSR2, _start)
    _confirm()


def _confirm() -> None:
    calls: Counter[str] = Counter()
    for entry in _profile.getstats():
        code = entry.code
        name = (
            code if isinstance(code, str) else f"{Path(code.co_filename).name}:{code.co_qualname}"
        )
        calls[name] += entry.callcount
    new = Path(__file__).with_name(f"{os.getpid()}.new")
    new.write_text(json.dumps(calls), "utf-8")
    new.replace(new.with_suffix(""))


if __name__ == "sitecustomize":
    signal.signal(signal.SIGUSR2, _start)  # forks inherit it
