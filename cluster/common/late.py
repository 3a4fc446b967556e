"""A stand-in for a module that is slow to import, and that annotations name.

An import for type checkers alone would make `typing.get_type_hints` fail on public methods.
"""

from importlib import import_module


class LateModule:
    """Imports a module when one of its attributes is first read."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, attribute: str) -> object:
        if attribute.startswith("_"):  # `inspect` and `copy` probe such names
            raise AttributeError(attribute)
        return getattr(import_module(self._name), attribute)
