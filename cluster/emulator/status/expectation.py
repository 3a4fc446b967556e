"""The base of what a step of a scenario can wait for."""


class Expectation:
    """A parsed `expect`. Its text parses to an equal value."""

    __slots__ = ()
