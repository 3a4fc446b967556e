"""Kafka's messages, by `kafka-python`; and the error codes for our errors."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from kafka import errors

from cluster.client.dlog.changes import LogExistsError, NoSuchLogError
from cluster.client.dlog.errors import (
    AbortedError,
    FencedError,
    LogError,
    RebalancedError,
    ReservedLogError,
)
from cluster.client.dlog.transactions import SPARE_BITS, Holder
from cluster.client.types import ClientError, DefiniteError

Fields = dict[str, Any]
"""A response, or a part of it. The keys are the names in Kafka's schemas."""
_EPOCH_BITS: Final = 15


class CodeError(DefiniteError):
    """An error that has its own code in Kafka. `kind` is a class of `kafka.errors`."""

    def __init__(self, kind: Any, text: str = "") -> None:
        super().__init__(text or kind.message)
        self.kind = kind


def code_of(error: ClientError, *, wrong: Any, later: Any) -> int:
    """Return the code of an error. `wrong` is the class for a wrong request, and `later` asks for a retry."""
    kinds = (
        (NoSuchLogError, errors.UnknownTopicOrPartitionError),
        (RebalancedError, errors.IllegalGenerationError),
        (AbortedError | FencedError, errors.InvalidProducerEpochError),
        (ReservedLogError, errors.PolicyViolationError),
        (LogError, wrong),
    )
    if isinstance(error, CodeError):
        return int(error.kind.errno)
    return int(next((kind for ours, kind in kinds if isinstance(error, ours)), later).errno)


def built(kind: Any, fields: Mapping[str, Any]) -> Any:
    """Make a message of `kafka.protocol`. Its encoder leaves out the fields that a version does not have."""

    def value(name: str, given: Any) -> Any:
        if isinstance(given, dict):
            return built(kind.fields[name].data_class, given)
        if given is None or not kind.fields[name].is_struct_array():
            return given
        return [built(kind.fields[name].data_class, each) for each in given]

    return kind(**{name: value(name, given) for name, given in fields.items()})


def framed(kind: Any, version: int, correlation_id: int, fields: Fields) -> bytes:
    """Encode a response, with its size in front."""
    response = built(kind, fields)
    response.API_VERSION = version
    response.with_header(correlation_id)
    return bytes(response.encode(header=True, framed=True))


def by_partition(topics: Sequence[Any], answer: Callable[[str, Any], Fields]) -> list[Fields]:
    """Answer each partition of a request. `answer` gets the name of the topic, and the partition's part."""
    return [
        {
            "name": topic.name,
            "partitions": [
                {"partition_index": x.partition_index, **answer(topic.name, x)}
                for x in topic.partitions
            ],
        }
        for topic in topics
    ]


def holder_of(producer_id: int, producer_epoch: int) -> Holder:
    """Translate Kafka's producer id and its epoch of 15 bits. Raises `CodeError`."""
    if min(producer_id, producer_epoch) < 0:
        raise CodeError(errors.InvalidProducerIdMappingError)
    high = producer_id % (1 << SPARE_BITS)
    return Holder(producer_id - high, high << _EPOCH_BITS | producer_epoch)


def fields_of(holder: Holder) -> Fields:
    """Do the opposite of `holder_of`."""
    high, low = divmod(holder.epoch, 1 << _EPOCH_BITS)
    return {"producer_id": holder.producer + high, "producer_epoch": low}


def outcome[T](work: Callable[[T], Fields | None], part: T) -> Fields:
    """Do one part of a request. Return its fields, with an error code and a message."""
    try:
        return {"error_code": 0, "error_message": None} | (work(part) or {})
    except ClientError as error:
        return {"error_code": _code(error), "error_message": str(error)[:1000]}


def _code(error: ClientError) -> int:
    if isinstance(error, LogExistsError):
        return int(errors.TopicAlreadyExistsError.errno)
    return code_of(error, wrong=errors.InvalidRequestError, later=errors.RequestTimedOutError)
