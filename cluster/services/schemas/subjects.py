r"""A registry of Avro schemas in group 0. It judges them as Java's Avro does (`avro_types`, `avro_resolution`).

    /dlog/schemas/SUBJECT/00000001    the text of a version; the revision that created the key is its id
    \0raftdeck/schemas/SUBJECT        `_Note`: what else is known of the subject, if anything
    \0raftdeck/schemas/               `_Note` with the rule for all subjects; every change writes this key

An id alone would only have to be unique. But the check needs an order: two schemas may each fit the last version, and
not fit each other. So a change reads the registry, decides, and commits only if no other change came between.

Releases up to 0.5 know only the first kind of key, and number the versions by counting them. So the key of a deleted
version stays until its whole subject is removed.
"""

import contextlib
import json
import threading
import warnings
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Any, Final, Literal, NamedTuple, get_args, override

import msgspec
from msgspec.structs import replace

from cluster.client.api import Client
from cluster.client.dlog.errors import LogError
from cluster.client.store import Store, with_prefix
from cluster.client.types import Range, prefix_end
from cluster.emulator.spec import require_extra
from cluster.services.schemas import avro_types
from cluster.services.schemas.avro_resolution import TooComplexError, why_unreadable
from node.kv.model import Compare, Delete, KeyValue, Put, Txn
from node.kv.reserved import PREFIX, Scope
from node.limits import VALUE_BYTES_MAX

Compatibility = Literal["backward", "forward", "full", "none"]
"""backward: the new schema can read the records of the earlier ones. forward: they can read its records."""
COMPATIBILITIES: Final[tuple[Compatibility, ...]] = get_args(Compatibility)
SUBJECT_BYTES_MAX: Final = 4_000
"""With its prefix and a version, it fits into a key."""
LARGE_CHARACTERS: Final = 32_000
"""Larger schemas are judged one after the other, or their threads would leave no time for the small ones."""
_PRINTED_NAMES_MAX: Final = 3_000
"""The time that the package `avro` takes grows with the square of a record's fields."""
_LARGE: Final = threading.Lock()
_PREFIX: Final = b"/dlog/schemas/"
_NOTES: Final = PREFIX + b"schemas/"


class SubjectError(LogError):
    """The name cannot be that of a subject."""


class InvalidSchemaError(LogError):
    """The text is not an Avro schema."""


class IncompatibleError(LogError):
    """The schema does not fit the earlier versions of its subject."""


class Schema(NamedTuple):
    """One version of a subject, from 1 on. `id` names its text in the whole cluster."""

    id: int
    version: int
    text: str


class Rule(msgspec.Struct, frozen=True):
    """Which earlier versions a new one must fit: all if it is `transitive`, else the last."""

    direction: Compatibility
    transitive: bool = False


class _Note(msgspec.Struct, frozen=True, omit_defaults=True):
    rule: Rule | None = None
    ids: dict[int, int] = {}
    """By version: the id of a schema that was already known when it became this version."""
    deleted: frozenset[int] = frozenset()
    """These versions are hidden, but their ids still resolve, because records may carry them."""
    removed: frozenset[int] = frozenset()
    """These versions are deleted permanently."""


Change = Sequence[Put | Delete]


class Registry:
    """All subjects at one moment. `client` is `Admin.map`. Raises `ClientError`.

    The subject "" stands for the whole registry. Some methods return a `Change`, which `commit` applies.
    """

    def __init__(self, client: Client) -> None:
        def revision() -> int:
            item = client.get(_NOTES).item
            return item.mod_revision if item else 0

        while True:
            self._revision = revision()
            notes, texts = (list(client.scan(Range(x, prefix_end(x)))) for x in (_NOTES, _PREFIX))
            if revision() == self._revision:
                break
        self._client = client
        self._notes = defaultdict(_Note, {_name_in(x.key, _NOTES): _note_of(x) for x in notes})
        self._stored = defaultdict[str, list[Schema]](list)
        for item in texts:
            subject, _, digits = _name_in(item.key, _PREFIX).rpartition("/")
            if not digits.isdecimal():
                raise LogError(f"the key {item.key!r} is not a version of a schema; remove it")
            version = int(digits)
            number = self._notes[subject].ids.get(version, item.create_revision)
            self._stored[subject].append(Schema(number, version, item.value.decode()))

    def subjects(self, *, deleted: bool = False) -> list[str]:
        """Return the subjects that have a version, in order. With `deleted`, a hidden version counts."""
        return sorted(name for name in self._stored if self.versions(name, deleted=deleted))

    def versions(self, subject: str, *, deleted: bool = False) -> list[Schema]:
        """Return the versions of a subject; with `deleted`, also the hidden ones."""
        note = self._notes[subject]
        gone = note.removed if deleted else note.removed | note.deleted
        return [each for each in self._stored.get(subject, ()) if each.version not in gone]

    def entries(self, *, deleted: bool = False) -> list[tuple[str, Schema]]:
        """Return the versions of all subjects."""
        names = sorted(self._stored)
        return [(name, each) for name in names for each in self.versions(name, deleted=deleted)]

    def with_id(self, number: int) -> Schema | None:
        """Return a version with this id. It may be hidden."""
        return next((x for _, x in self.entries(deleted=True) if x.id == number), None)

    def rule(self, subject: str) -> Rule | None:
        """Return the rule that was set for exactly this subject."""
        return self._notes[subject].rule

    def with_rule(self, subject: str, rule: Rule | None) -> Change:
        """Set or clear the rule of a subject."""
        return [self._noted(subject, rule=rule)]

    def hiding(self, subject: str, numbers: Collection[int]) -> Change:
        """Delete versions, but keep their ids. The subject's rule ends with its last version."""
        note = self._notes[subject]
        rule = note.rule if any(x.version not in numbers for x in self.versions(subject)) else None
        return [self._noted(subject, rule=rule, deleted=note.deleted.union(numbers))]

    def removing(self, subject: str, numbers: Collection[int]) -> Change:
        """Delete versions permanently. After the last one, the subject begins at version 1 again."""
        if any(x.version not in numbers for x in self.versions(subject, deleted=True)):
            return [self._noted(subject, removed=self._notes[subject].removed.union(numbers))]
        return [Delete(*with_prefix(_prefix(subject))), Delete(_NOTES + subject.encode())]

    def adding(self, subject: str, text: str) -> Change:
        """Add a version, without any check. `text` comes from `normalized`."""
        version = max((each.version for each in self._stored.get(subject, ())), default=0) + 1
        change = [Put(_prefix(subject) + b"%08d" % version, text.encode())]
        if same := find((each for _, each in self.entries(deleted=True)), text):
            change.append(self._noted(subject, ids=self._notes[subject].ids | {version: same.id}))
        return change

    def commit(self, change: Change) -> bool:
        """Apply a change, unless the registry has changed since it was read. Tell whether it was applied."""
        guards = [Compare(_NOTES, "mod_revision", "=", self._revision)]
        mark = [] if any(x.key == _NOTES for x in change) else [self._noted("")]
        return (
            Store(self._client.allowing_reserved(), scope=Scope.INTERNAL)
            .do(Txn(guards, [*change, *mark]))
            .succeeded
        )

    def _noted(self, subject: str, **fields: Any) -> Put:
        note = replace(self._notes[subject], **fields)
        return Put(_NOTES + subject.encode(), msgspec.json.encode(note))


def update(client: Client, decide: Callable[[Registry], Change]) -> Registry:
    """Commit the change that `decide` returns for the present registry. Return the registry before that change."""
    while True:
        registry = Registry(client)
        if not (change := decide(registry)) or registry.commit(change):
            return registry


def versions(client: Client, subject: str) -> list[Schema]:
    """Return the versions of a subject, which is usually the name of a log. `client` is `Admin.map`."""
    check_subject(subject)
    return Registry(client).versions(subject)


def register(client: Client, subject: str, text: str, rule: Compatibility | None = None) -> Schema:
    """Add a version, unless the subject has this schema. Raises `LogError` if it is wrong or does not fit.

    It must fit all earlier versions by `rule`. The default is the rule that was set, or else backward.
    """

    def rule_in(registry: Registry) -> Rule:
        chosen = None if rule else registry.rule(subject) or registry.rule("")
        return chosen or Rule(rule or "backward", transitive=True)

    return add_version(client, subject, text, rule_in)


def add_version(
    client: Client, subject: str, text: str, rule_in: Callable[[Registry], Rule]
) -> Schema:
    """Do what `register` does, with a rule that depends on the registry."""
    check_subject(subject)
    text = normalized_for(client, subject, text)
    while True:
        registry = Registry(client)
        known = registry.versions(subject)
        if same := find(known, text):
            return same
        if problems := conflicts(text, known, rule_in(registry)):
            raise IncompatibleError(problems[0])
        registry.commit(registry.adding(subject, text))


def normalized_for(client: Client, subject: str, text: str) -> str:
    """As `normalized`, but a subject still takes the versions that an earlier release has given it."""
    try:
        return normalized(text)
    except InvalidSchemaError:
        if same := look_up(Registry(client).versions(subject), text):
            return same.text
        raise


def normalized(text: str, *, stored: bool = False) -> str:
    """Return a schema as the registry stores it. Raises `InvalidSchemaError`.

    With `stored`, it also takes the names that earlier releases did.
    """
    require_extra("schemas", "avro")
    with _judging(len(text)):
        root = avro_types.parse(text, stored=stored)
        if len(own := avro_types.printed(root)) > VALUE_BYTES_MAX:
            raise InvalidSchemaError(
                f"with full names, the schema has over {VALUE_BYTES_MAX} bytes"
            )
        shape = avro_types.printed(root, only_shape=True)
        # Earlier releases stored what the package prints, and the same schema must get the same text and id.
        if own.count('"name"') <= _PRINTED_NAMES_MAX:
            for candidate in (text, own):
                with contextlib.suppress(InvalidSchemaError, ValueError):
                    # The package defines a named decimal again at each of its uses, and omits an empty namespace.
                    schema, types = _parsed(candidate)
                    with contextlib.suppress(InvalidSchemaError):
                        if (
                            list(_parsed(printed := str(schema))[1]) == list(types)
                            and _shape(printed) == shape
                        ):
                            return printed
                    return json.dumps(json.loads(candidate))
        return own


def look_up(known: Iterable[Schema], text: str) -> Schema | None:
    """Like `find`, for a schema as its user wrote it, even one that only an earlier release has accepted."""
    return find(known, normalized(text, stored=True))


def find(known: Iterable[Schema], text: str) -> Schema | None:
    """Return the first version with a `normalized` schema. The order of JSON's keys does not count."""
    wanted = _sorted(text)
    return next((x for x in known if len(x.text) == len(text) and _sorted(x.text) == wanted), None)


def conflicts(text: str, known: Sequence[Schema], rule: Rule) -> list[str]:
    """Say why a schema cannot follow these versions; nothing if it can. Raises `InvalidSchemaError`."""
    earlier = [] if rule.direction == "none" else known if rule.transitive else known[-1:]
    problems = []
    for each in earlier:
        with _judging(len(text) + len(each.text)):
            new = avro_types.parse(text, stored=True)
            try:
                old = avro_types.parse(each.text, stored=True)
            except ValueError as error:
                problems.append(f"version {each.version} is not valid Avro ({error}); delete it")
                continue
            for direction, pair in (("backward", (new, old)), ("forward", (old, new))):
                if rule.direction in (direction, "full") and (why := why_unreadable(*pair)):
                    problems.append(
                        f"not {direction} compatible with version {each.version}: {why}"
                    )
    return problems


def check_subject(subject: str) -> None:
    """Raise `SubjectError` unless a subject can have this name."""
    if not subject or "/" in subject or not subject.isprintable():
        raise SubjectError(f"subject {subject!r}: expected a name without '/'")
    if len(subject.encode()) > SUBJECT_BYTES_MAX:
        raise SubjectError(f"subject {subject!r:.40}…: the limit is {SUBJECT_BYTES_MAX} bytes")


class _BareName(str):
    """The name of a type whose namespace is "", which means none."""

    __slots__ = ()


def _parsed(text: str, *, checks_names: bool = True) -> tuple[Any, dict[str, Any]]:
    """Return a schema of the package `avro`, and its named types by their full names."""
    require_extra("schemas", "avro")
    from avro.errors import AvroException, IgnoredLogicalType
    from avro.name import Names
    from avro.schema import make_avsc_object

    class ExactNames(Names):
        """The package alone would put a `_BareName` into the enclosing namespace.

        As in Java's library, a name that the enclosing namespace lacks refers to a type without one.
        """

        @override
        def get_name(self, name_attr: str, space_attr: str | None = None) -> Any:
            return super().get_name(name_attr, space_attr) or self.names.get(name_attr)

        @override
        def has_name(self, name_attr: str, space_attr: str | None = None) -> bool:
            return self.get_name(name_attr, space_attr) is not None

        @override
        def add_name(self, name_attr: str, space_attr: str | None, new_schema: Any) -> Any:
            space = "" if isinstance(name_attr, _BareName) else space_attr
            return super().add_name(name_attr, space, new_schema)

    def marked(fields: dict[str, Any]) -> dict[str, Any]:
        if fields.get("namespace") == "" and isinstance(fields.get("name"), str):
            fields["name"] = _BareName(fields["name"])
        return fields

    # The package keeps a logical type that is unknown or invalid, which Java accepts too.
    warnings.filterwarnings("ignore", category=IgnoredLogicalType)
    names = ExactNames(validate_names=checks_names)
    try:
        document = json.loads(text, object_hook=marked)
        return make_avsc_object(document, names, checks_names, checks_names), names.names
    except json.JSONDecodeError as error:
        raise InvalidSchemaError(f"not an Avro schema: Error parsing JSON: {error}") from None
    except (AvroException, TypeError, ValueError, AttributeError, RecursionError) as error:
        raise InvalidSchemaError(f"not an Avro schema: {error}") from None


@contextlib.contextmanager
def _judging(characters: int) -> Iterator[None]:
    """Let large schemas take turns, and turn the errors of parsing and comparing into `InvalidSchemaError`."""
    try:
        with _LARGE if characters > LARGE_CHARACTERS else contextlib.nullcontext():
            yield
    except json.JSONDecodeError as error:
        raise InvalidSchemaError(f"not an Avro schema: Error parsing JSON: {error}") from None
    except ValueError as error:
        raise InvalidSchemaError(f"not an Avro schema: {error}") from None
    except RecursionError:
        raise InvalidSchemaError("the schema is nested too deeply") from None
    except TooComplexError:
        raise InvalidSchemaError(
            "the schema has too many branches of unions to compare it"
        ) from None


def _shape(text: str) -> str:
    return avro_types.printed(avro_types.parse(text, stored=True), only_shape=True)


def _sorted(text: str) -> str:
    return json.dumps(json.loads(text), sort_keys=True)


def _note_of(item: KeyValue) -> _Note:
    try:
        return msgspec.json.decode(item.value, type=_Note)
    except msgspec.DecodeError as error:
        raise LogError(f"the key {item.key!r} of the schema registry is damaged: {error}") from None


def _name_in(key: bytes, prefix: bytes) -> str:
    return key.removeprefix(prefix).decode()


def _prefix(subject: str) -> bytes:
    return _PREFIX + subject.encode() + b"/"


def parse_schema(text: str) -> Any:
    """Return a schema of the `avro` package. Raises `InvalidSchemaError`."""
    return _parsed(text, checks_names=False)[0]
