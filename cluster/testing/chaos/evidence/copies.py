"""What the copies of a user's service did in one run. Times are seconds since the run began."""

from dataclasses import dataclass, field


@dataclass(slots=True)
class IncarnationRecord:
    """One start of a copy."""

    serial: int
    began_s: float
    ended_s: float | None = None
    ending: str = ""
    """It continues a sentence on the copy: "exited with 1"."""
    has_failed: bool = False
    """Whether it has ended otherwise than with the exit code 0."""


@dataclass(slots=True)
class CopyRecord:
    """One copy, with all its starts."""

    number: int
    words: list[str]
    incarnations: list[IncarnationRecord] = field(default_factory=list)
    output: list[tuple[float, str]] = field(default_factory=list)
