"""The values that the functions of a workload's file get. The file needs these names only for type hints."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any, Literal


@dataclass(frozen=True, slots=True)
class WorkloadClient:
    """The client for which `requests` or `final` of a workload's file runs."""

    number: int
    """Counts the clients from 0."""
    random: Random
    """The source of its random choices. The seed of the run decides them."""
    unique: Callable[[], int]
    """Returns 1, 2, 3, …, shared by all clients of the run."""


@dataclass(frozen=True, slots=True)
class WorkloadReply:
    """How a request of a workload's file ended. It is the value of the `yield` that sent the request."""

    status: Literal["ok", "failed", "unknown"]
    """A failed request certainly had no effect. An unknown one may take effect at any later time, or never."""
    value: Any
    """The answer; None unless the status is ok."""
    error: str | None
    """Why the status is not ok."""

    @property
    def ok(self) -> bool:
        """Whether the request was answered without an error."""
        return self.status == "ok"


@dataclass(frozen=True, slots=True, eq=False)
class WorkloadOperation(WorkloadReply):
    """A request with its outcome, as `judge` of a workload's file gets it."""

    type: str
    """The type of the request."""
    request: dict[str, Any]
    """The request as it was yielded."""
    client: str
    """The name of its client, such as c1."""
    node: str
    """The node that was asked."""
    began_s: float
    """When it was sent, in seconds since the run began."""
    ended_s: float
    """When its answer came; infinity if the status is unknown."""
    is_final: bool
    """Whether `final` yielded it."""

    __eq__ = object.__eq__
    __hash__ = object.__hash__
