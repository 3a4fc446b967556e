"""The limits of an etcd with its default flags. `--no-strict` lifts those in bytes."""

import re
from collections.abc import Sequence
from typing import Any, Final

from grpc import StatusCode

from cluster.services.etcd.messages import CallError
from node.kv.model import OPERATIONS_MAX, RefusedError, Step, Txn, Why
from node.limits import KIB

PROPOSAL_BYTES_MAX: Final = 1_536 * KIB
"""`--max-request-bytes`. It limits an entry of the log, so it does not apply to reads."""
MESSAGE_BYTES_MAX: Final = PROPOSAL_BYTES_MAX + 512 * KIB
"""What etcd lets gRPC receive."""
_ENVELOPE_BYTES: Final = 18
"""etcd's entry adds a tag and a length (4 bytes) and a header with an id (14 bytes; on some members, 13)."""
_PEER_URL: Final = re.compile(r"(https?|unixs?)://[^/]*:[0-9]*")


def check_message(request: Any) -> None:
    """Raise `CallError` for a message that etcd's gRPC server does not receive."""
    if (size := request.ByteSize()) > MESSAGE_BYTES_MAX:
        text = f"received message larger than max ({size} vs. {MESSAGE_BYTES_MAX})"
        raise CallError(StatusCode.RESOURCE_EXHAUSTED, text, prefix="grpc: ")


def check_proposal(request: Any) -> None:
    """Raise `RefusedError` for a message that etcd does not write into its log."""
    if request.ByteSize() + _ENVELOPE_BYTES > PROPOSAL_BYTES_MAX:
        raise RefusedError(Why.TOO_LARGE)


def check_operations(step: Step, room: int = OPERATIONS_MAX) -> None:
    """Raise `RefusedError` unless each nested transaction fits into the room that the outer ones leave.

    A transaction takes as much room as the longest of its three lists.
    """
    if isinstance(step, Txn):
        room -= max(len(step.compares), len(step.then), len(step.otherwise))
        if room < 0:
            raise RefusedError(Why.TOO_MANY)
        for inner in (*step.then, *step.otherwise):
            check_operations(inner, room)


def check_sorting(request: Any) -> None:
    """Raise `CallError` for a RangeRequest with an unknown order or target."""
    if not (
        0 <= request.sort_order <= request.DESCEND and 0 <= request.sort_target <= request.VALUE
    ):
        raise CallError(StatusCode.INVALID_ARGUMENT, "invalid sort option")


def check_sorting_within(txn: Any) -> None:
    """Apply `check_sorting` to all ranges of a TxnRequest."""
    for op in (*txn.success, *txn.failure):
        if op.HasField("request_range"):
            check_sorting(op.request_range)
        elif op.HasField("request_txn"):
            check_sorting_within(op.request_txn)


def check_peer_urls(urls: Sequence[str]) -> None:
    """Raise `CallError` unless there are URLs, and each has a port and no path."""
    if not urls or not all(_PEER_URL.fullmatch(url.strip()) for url in urls):
        raise CallError(StatusCode.INVALID_ARGUMENT, "given member URLs are invalid")
