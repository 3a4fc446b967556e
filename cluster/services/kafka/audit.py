"""Compares the answers of a gateway with the table of Kafka's errors."""

from collections.abc import Iterator
from functools import cache
from typing import Final

from cluster.emulator.faults.kafka_codes import ERRORS_OF, KAFKA_ERRORS
from cluster.services.kafka.wire import Fields
from node.console import say

_ALLOWED: Final = {kind: {KAFKA_ERRORS[x] for x in names} for kind, names in ERRORS_OF.items()}


def codes_in(fields: Fields) -> Iterator[int]:
    """Yield the error codes of a response and of all its parts."""
    for name, value in fields.items():
        if isinstance(value, list):
            for part in value:
                if isinstance(part, dict):
                    yield from codes_in(part)
        elif name.endswith("error_code") and value:
            yield value


def check_answer(kind: str, fields: Fields) -> None:
    """Log each error that Kafka does not give for this kind of request, once."""
    for code in codes_in(fields):
        if code not in _ALLOWED[kind]:
            _report(kind, code)


@cache
def _report(kind: str, code: int) -> None:
    say(f"kafka gateway: bug in raftdeck: Kafka never answers {kind} with the error {code}")
