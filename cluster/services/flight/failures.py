"""The status and the text with which a call fails. It needs no gRPC, so that a query's process can use it."""

from typing import Final

import pyarrow as pa

from cluster.client.dlog.changes import NoSuchLogError
from cluster.client.dlog.errors import LogError, UnknownTableError
from cluster.client.types import ClientError

_CHARACTERS_MAX: Final = 800
"""An error travels in a header of at most 8 KiB, with nine bytes for some characters."""


class MissingRecordsError(LogError):
    """Records within the stream were trimmed or are lost."""


class CallError(Exception):
    """Ends a call. `status` is the name of one of gRPC's status codes."""

    def __init__(self, status: str, text: str) -> None:
        super().__init__(text[:_CHARACTERS_MAX])
        self.status = status


_STATUS: Final = (
    (NoSuchLogError | UnknownTableError, "NOT_FOUND"),
    (MissingRecordsError, "FAILED_PRECONDITION"),
    (LogError | pa.ArrowInvalid, "INVALID_ARGUMENT"),
    (ClientError, "UNAVAILABLE"),
    (NotImplementedError, "UNIMPLEMENTED"),
    (OSError, "INTERNAL"),
)
"""The first row that fits an error gives its status."""


def failure_of(error: BaseException) -> CallError:
    """Return what the client is told of any error."""
    if isinstance(error, CallError):
        return error
    if status := next((name for kind, name in _STATUS if isinstance(error, kind)), None):
        return CallError(status, str(error))
    return CallError("INTERNAL", f"{type(error).__name__}: {error}")


def exceeded(text: str) -> CallError:
    """Return the error for a limit. pyarrow raises it as `ArrowInvalid`, which programs do not retry."""
    return CallError("RESOURCE_EXHAUSTED", text)
