"""A registry of Avro schemas in group 0. The rules of compatibility are those of Apache's `avro` package.

An id alone would only have to be unique. But the check needs an order: two schemas may each fit the
last version, and not fit each other. So a new version is a compare-and-set, and its revision is its id.
"""

from __future__ import annotations

from typing import Any, Final, Literal, NamedTuple, get_args

from cluster.client.api import Client
from cluster.client.types import Range, prefix_end
from cluster.dlog.errors import LogError
from cluster.spec import require_extra
from node.kv.commands import OutcomeCode

Compatibility = Literal["backward", "forward", "full", "none"]
"""backward: the new schema can read the records of all earlier ones. forward: they can read its records."""
COMPATIBILITIES: Final[tuple[Compatibility, ...]] = get_args(Compatibility)
_PREFIX: Final = b"/dlog/schemas/"


class Schema(NamedTuple):
    """One version of a subject, from 1 on. `id` is unique in the cluster."""

    id: int
    version: int
    text: str


def versions(client: Client, subject: str) -> list[Schema]:
    """Return the versions of a subject, which is usually the name of a log. `client` is `Admin.map`."""
    items = client.scan(Range(_prefix(subject), prefix_end(_prefix(subject))))
    return [Schema(x.create_revision, n, x.value.decode()) for n, x in enumerate(items, 1)]


def register(client: Client, subject: str, text: str, rule: Compatibility = "backward") -> Schema:
    """Add a version, unless the subject has this schema. Raises `LogError` if it is wrong or does not fit."""
    require_extra("schemas", "avro")
    from avro.compatibility import ReaderWriterCompatibilityChecker
    from avro.errors import AvroException
    from avro.schema import parse

    checker: Any = ReaderWriterCompatibilityChecker
    try:
        new = parse(text)
    except (AvroException, TypeError, AttributeError, RecursionError) as error:
        raise LogError(f"not an Avro schema: {error}") from None
    while True:
        known = {each: parse(each.text) for each in versions(client, subject)}
        if same := [each for each, old in known.items() if old == new]:
            return same[0]
        for each, old in known.items():
            for direction, pair in (("backward", (new, old)), ("forward", (old, new))):
                found = checker().get_compatibility(*pair)
                if rule in (direction, "full") and found.incompatibilities:
                    why = found.incompatibilities[0].value.replace("_", " ")
                    where = ", ".join(sorted(found.messages))
                    raise LogError(
                        f"not {direction} compatible with version {each.version}: {why} ({where})"
                    )
        key = _prefix(subject) + b"%08d" % (len(known) + 1)
        outcome = client.allowing_reserved().cas(key, None, str(new).encode())
        if outcome.code == OutcomeCode.OK:
            return Schema(outcome.revision, len(known) + 1, str(new))


def _prefix(subject: str) -> bytes:
    if not subject or "/" in subject or not subject.isprintable():
        raise LogError(f"subject {subject!r}: expected a name without '/'")
    return _PREFIX + subject.encode() + b"/"
