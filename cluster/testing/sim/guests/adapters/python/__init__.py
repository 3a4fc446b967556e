"""Runs an unchanged Python program on virtual time.

This package runs in the user's interpreter (3.9 or newer), so it imports nothing else of raftdeck. It replaces the
public functions that tell the time, draw random numbers or wait. When the whole program waits, the step is done.
The standard library copies some of these functions when it is imported, so many imports here come late.
"""

from importlib import import_module

_PARTS = "patching refusals lockstep scheduler files clocks randomness threads lives"


def __getattr__(name: str) -> object:
    """Keep the names that this package had as a single module."""
    for part in _PARTS.split():
        if name in (names := vars(import_module(f".{part}", __name__))):
            return names[name]
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
