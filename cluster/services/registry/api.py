"""The routes and error codes of Confluent's schema registry, without HTTP. Every request reads the present state."""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, Final
from urllib.parse import parse_qsl, unquote

import msgspec

from cluster.client.api import Client
from cluster.client.types import ClientError
from cluster.services.schemas import subjects
from cluster.services.schemas.subjects import Change, Registry, Rule, Schema

LEVELS: Final = {
    direction.upper() + suffix: Rule(direction, bool(suffix))
    for direction in subjects.COMPATIBILITIES
    for suffix in ("", "_TRANSITIVE")
    if not (suffix and direction == "none")
}
DEFAULT_RULE: Final = LEVELS["BACKWARD"]
_NUMBER: Final = re.compile(r"-?[0-9]{1,18}")
_MODE: Final = {"mode": "READWRITE"}
_LACKING: Final = {
    "associations": "associations", "exporters": "exporters", "dek-registry": "encryption keys",
    "schemas/guids": "guids", "subjects/*/metadata": "metadata", "subjects/*/versions/*/tags": "tags",
}  # fmt: skip
"""By the beginning of their paths: the parts of Confluent's API that are refused."""


class Code(IntEnum):
    """Confluent's `error_code`. Its first three digits are the status of HTTP."""

    MALFORMED = 400
    NO_ROUTE = 404
    WRONG_METHOD = 405
    INCOMPATIBLE = 409
    NO_SUBJECT = 40401
    NO_VERSION = 40402
    NO_SCHEMA = 40403
    SUBJECT_DELETED = 40404
    SUBJECT_NOT_DELETED = 40405
    VERSION_DELETED = 40406
    VERSION_NOT_DELETED = 40407
    NO_LEVEL = 40408
    INVALID_SCHEMA = 42201
    INVALID_VERSION = 42202
    INVALID_LEVEL = 42203
    INVALID_MODE = 42204
    NOT_PERMITTED = 42205
    INVALID_SUBJECT = 42208
    STORE_FAILED = 50001
    TIMED_OUT = 50002


class RestError(Exception):
    """A refusal, as the client gets it. `code` is a `Code`, or a status of HTTP."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code, self.status = int(code), int(str(int(code))[:3])


@dataclass(frozen=True, slots=True)
class _Request:
    client: Client
    query: Mapping[str, str]
    body: bytes

    def flag(self, name: str) -> bool:
        if (text := self.query.get(name, "false").lower()) not in ("true", "false"):
            raise RestError(Code.MALFORMED, f"{name}: expected true or false, got {text!r:.40}")
        return text == "true"

    def subject_prefix(self) -> str:
        """`:*:` stands for all contexts, and `:.:` for the default one, which is the only one here."""
        return re.sub(r"^:[*.]:", "", self.query.get("subjectPrefix", ""))

    def page[T](self, items: Sequence[T]) -> Sequence[T]:
        offset, limit = self.query.get("offset", "0"), self.query.get("limit", "-1")
        if not (_NUMBER.fullmatch(offset) and _NUMBER.fullmatch(limit)) or int(offset) < 0:
            raise RestError(
                Code.MALFORMED, "offset and limit: expected integers, and no negative offset"
            )
        return items[int(offset) :][: int(limit) if int(limit) > 0 else None]

    def fields(self) -> dict[str, Any]:
        """Return the fields of the body that say something. Clients send the others as null or empty."""
        try:
            found = msgspec.json.decode(self.body, type=dict[str, Any])
        except (ValueError, RecursionError, msgspec.DecodeError) as error:
            raise RestError(Code.MALFORMED, f"the body is not a JSON object: {error}") from None
        return {name: value for name, value in found.items() if value}

    def schema(self) -> str:
        """Return the schema of the body, as it was written."""
        fields = self.fields()
        if (kind := fields.get("schemaType", "AVRO")) != "AVRO":
            text = f"schemaType {kind!s:.40} is not supported; raftdeck's registry has only AVRO"
            raise RestError(Code.INVALID_SCHEMA, text)
        if extras := sorted(fields.keys() & {"references", "metadata", "ruleSet"}):
            text = f"a schema with {extras[0]} is not supported; send one that stands alone"
            raise RestError(Code.INVALID_SCHEMA, text)
        if name := next((x for x in ("id", "version") if fields.get(x, -1) != -1), None):
            text = f"the registry chooses the {name}; the mode IMPORT is not supported"
            raise RestError(Code.NOT_PERMITTED, text)
        if not isinstance(schema := fields.get("schema"), str):
            raise RestError(Code.INVALID_SCHEMA, 'expected the schema as a string in "schema"')
        return schema


def _level(rule: Rule) -> dict[str, str]:
    return {"compatibilityLevel": next(name for name, each in LEVELS.items() if each == rule)}


def _rule_in(registry: Registry, subject: str) -> Rule:
    return registry.rule(subject) or registry.rule("") or DEFAULT_RULE


def _described(subject: str, schema: Schema) -> dict[str, object]:
    return {"subject": subject, "version": schema.version, "id": schema.id, "schema": schema.text}


def _versions_of(registry: Registry, subject: str, *, deleted: bool) -> list[Schema]:
    if not (found := registry.versions(subject, deleted=deleted)):
        raise RestError(Code.NO_SUBJECT, f"Subject '{subject}' not found.")
    return found


def _version_number(text: str) -> int:
    """Return -1 for the latest version."""
    number = -1 if text == "latest" else int(text) if _NUMBER.fullmatch(text) else 0
    if number != -1 and not 0 < number < 1 << 31:
        problem = f"The specified version '{text:.40}' is not a valid version id."
        allowed = 'Allowed values are between [1, 2^31-1] and the string "latest"'
        raise RestError(Code.INVALID_VERSION, f"{problem} {allowed}")
    return number


def _version_in(known: Sequence[Schema], number: int) -> Schema:
    if not (found := [each for each in known if number in (-1, each.version)]):
        raise RestError(Code.NO_VERSION, f"Version {number} not found.")
    return found[-1]


def _with_id(registry: Registry, text: str) -> Schema:
    if not _NUMBER.fullmatch(text) or (found := registry.with_id(int(text))) is None:
        raise RestError(Code.NO_SCHEMA, f"Schema {text:.40} not found")
    return found


def _one_version(request: _Request, subject: str, version: str) -> Schema:
    number, deleted = _version_number(version), request.flag("deleted")
    return _version_in(_versions_of(Registry(request.client), subject, deleted=deleted), number)


def _uses_of(request: _Request, text: str) -> list[tuple[str, Schema]]:
    registry = Registry(request.client)
    number = _with_id(registry, text).id
    return [x for x in registry.entries(deleted=request.flag("deleted")) if x[1].id == number]


def _list_uses(request: _Request, text: str) -> object:
    uses = _uses_of(request, text)
    return request.page([{"subject": name, "version": each.version} for name, each in uses])


def _list_schemas(request: _Request) -> object:
    entries = Registry(request.client).entries(deleted=request.flag("deleted"))
    chosen = dict(entries).items() if request.flag("latestOnly") else entries
    prefix = request.subject_prefix()
    return request.page([_described(*each) for each in chosen if each[0].startswith(prefix)])


def _list_subjects(request: _Request) -> object:
    registry, only = Registry(request.client), request.flag("deletedOnly")
    names = registry.subjects(deleted=only or request.flag("deleted"))
    names = [name for name in names if name.startswith(request.subject_prefix())]
    return request.page([name for name in names if not (only and registry.versions(name))])


def _list_versions(request: _Request, subject: str) -> object:
    registry, only = Registry(request.client), request.flag("deletedOnly")
    found = _versions_of(registry, subject, deleted=only or request.flag("deleted"))
    left_out = registry.versions(subject) if only else []
    return request.page([each.version for each in found if each not in left_out])


def _list_referrers(request: _Request, subject: str, version: str) -> object:
    _one_version(request, subject, version)
    return []


def _register(request: _Request, subject: str) -> object:
    added = subjects.add_version(
        request.client, subject, request.schema(), lambda registry: _rule_in(registry, subject)
    )
    return _described(subject, added)


def _look_up(request: _Request, subject: str) -> object:
    text = request.schema()
    known = _versions_of(Registry(request.client), subject, deleted=request.flag("deleted"))
    if (found := subjects.look_up(reversed(known), text)) is None:
        raise RestError(Code.NO_SCHEMA, "Schema not found")
    return _described(subject, found)


def _delete_subject(request: _Request, subject: str) -> object:
    is_permanent = request.flag("permanent")

    def numbers_in(registry: Registry) -> list[int]:
        return [each.version for each in registry.versions(subject, deleted=is_permanent)]

    def decide(registry: Registry) -> Change:
        _versions_of(registry, subject, deleted=True)
        if is_permanent and registry.versions(subject):
            text = f"Subject '{subject}' was not deleted first before being permanently deleted"
            raise RestError(Code.SUBJECT_NOT_DELETED, text)
        if not (numbers := numbers_in(registry)):
            text = f"Subject '{subject}' was soft deleted. Set permanent=true to delete permanently"
            raise RestError(Code.SUBJECT_DELETED, text)
        return (registry.removing if is_permanent else registry.hiding)(subject, numbers)

    return numbers_in(subjects.update(request.client, decide))


def _delete_version(request: _Request, subject: str, version: str) -> object:
    number, is_permanent = _version_number(version), request.flag("permanent")

    def chosen_in(registry: Registry) -> Schema:
        known = _versions_of(registry, subject, deleted=is_permanent or number != -1)
        return _version_in(known, number)

    def decide(registry: Registry) -> Change:
        chosen = chosen_in(registry)
        is_live = chosen in registry.versions(subject)
        name = f"Subject '{subject}' Version {chosen.version}"
        if is_permanent and is_live:
            text = f"{name} was not deleted first before being permanently deleted"
            raise RestError(Code.VERSION_NOT_DELETED, text)
        if not (is_permanent or is_live):
            text = f"{name} was soft deleted. Set permanent=true to delete permanently"
            raise RestError(Code.VERSION_DELETED, text)
        return (registry.removing if is_permanent else registry.hiding)(subject, [chosen.version])

    return chosen_in(subjects.update(request.client, decide)).version


def _test(request: _Request, subject: str, version: str | None = None) -> object:
    """Test a schema against one version, or against those that a registration would check."""
    number = -1 if version is None else _version_number(version)
    text = subjects.normalized_for(request.client, subject, request.schema())
    registry = Registry(request.client)
    known = registry.versions(subject)
    if version is not None and (known or number != -1):
        known = [_version_in(known, number)]
    problems = subjects.conflicts(text, known, _rule_in(registry, subject))
    details = {"messages": problems} if request.flag("verbose") else {}
    return {"is_compatible": not problems, **details}


def _get_config(request: _Request, subject: str = "") -> object:
    registry = Registry(request.client)
    if subject and not registry.rule(subject) and not request.flag("defaultToGlobal"):
        text = f"Subject '{subject}' does not have subject-level compatibility configured"
        raise RestError(Code.NO_LEVEL, text)
    return _level(_rule_in(registry, subject))


def _set_config(request: _Request, subject: str = "") -> object:
    fields = request.fields()
    if others := sorted(fields.keys() - {"compatibility", "compatibilityLevel"}):
        text = f"the setting {others[0]:.40} is not supported; there is only compatibility"
        raise RestError(Code.NOT_PERMITTED, text)
    level = str(fields.get("compatibility") or fields.get("compatibilityLevel")).upper()
    if level not in LEVELS:
        text = f"Invalid compatibility level. Valid values are {', '.join(LEVELS)}"
        raise RestError(Code.INVALID_LEVEL, text)
    subjects.update(request.client, lambda registry: registry.with_rule(subject, LEVELS[level]))
    return {"compatibility": level}


def _delete_config(request: _Request, subject: str = "") -> object:
    def decide(registry: Registry) -> Change:
        if subject and not registry.rule(subject):
            raise RestError(Code.NO_SUBJECT, f"Subject '{subject}' not found.")
        return registry.with_rule(subject, None)

    return _level(_rule_in(subjects.update(request.client, decide), subject))


def _set_mode(request: _Request, _subject: str = "") -> object:
    if (mode := str(request.fields().get("mode")).upper()) != _MODE["mode"]:
        text = f"the mode {mode:.40} is not supported; there is only READWRITE"
        raise RestError(Code.INVALID_MODE, text)
    return _MODE


_CONFIG: Final[dict[str, Callable[..., object]]] = {
    "GET": _get_config, "PUT": _set_config, "DELETE": _delete_config,
}  # fmt: skip
_MODES: Final[dict[str, Callable[..., object]]] = {
    "GET": lambda *_: _MODE, "PUT": _set_mode, "DELETE": lambda *_: _MODE,
}  # fmt: skip
ROUTES: Final[dict[str, dict[str, Callable[..., object]]]] = {
    "": {"GET": lambda _: {}},
    "contexts": {"GET": lambda _: ["."]},
    "schemas": {"GET": _list_schemas},
    "schemas/types": {"GET": lambda _: ["AVRO"]},
    "schemas/ids/*": {"GET": lambda x, number: {"schema": _with_id(Registry(x.client), number).text}},
    "schemas/ids/*/schema": {"GET": lambda x, number: msgspec.Raw(_with_id(Registry(x.client), number).text)},
    "schemas/ids/*/subjects": {"GET": lambda x, number: x.page([*dict(_uses_of(x, number))])},
    "schemas/ids/*/versions": {"GET": _list_uses},
    "subjects": {"GET": _list_subjects},
    "subjects/SUBJECT": {"POST": _look_up, "DELETE": _delete_subject},
    "subjects/SUBJECT/versions": {"GET": _list_versions, "POST": _register},
    "subjects/SUBJECT/versions/*": {
        "GET": lambda x, name, version: _described(name, _one_version(x, name, version)),
        "DELETE": _delete_version,
    },
    "subjects/SUBJECT/versions/*/schema": {"GET": lambda *given: msgspec.Raw(_one_version(*given).text)},
    "subjects/SUBJECT/versions/*/referencedby": {"GET": _list_referrers},
    "compatibility/subjects/SUBJECT/versions": {"POST": _test},
    "compatibility/subjects/SUBJECT/versions/*": {"POST": _test},
    "config": _CONFIG,
    "config/SUBJECT": _CONFIG,
    "mode": _MODES,
    "mode/SUBJECT": _MODES,
    # By default, the serializers ask for the subject of a topic here. Without one, they take TOPIC-value.
    "associations/resources/*/*": {"GET": lambda *_: []},
}  # fmt: skip
"""By path and method: a function of the request and of the parts of the path at SUBJECT and *."""


def _matches(route: str, parts: Sequence[str]) -> bool:
    words = route.split("/")
    return len(words) == len(parts) and all(
        word in ("*", "SUBJECT", part) for word, part in zip(words, parts, strict=True)
    )


def _route(method: str, path: str) -> tuple[Callable[..., object], list[str]]:
    try:
        parts = [unquote(part, errors="strict") for part in path.strip("/").split("/")]
    except UnicodeDecodeError:
        raise RestError(Code.MALFORMED, "the path is not UTF-8") from None
    route = next((each for each in ROUTES if _matches(each, parts)), None)
    if route is None:
        for start, name in _LACKING.items():
            if _matches(start, parts[: start.count("/") + 1]):
                raise RestError(Code.NOT_PERMITTED, f"raftdeck's registry does not support {name}")
        raise RestError(Code.NO_ROUTE, f"there is no route {path:.200}")
    if method not in ROUTES[route]:
        raise RestError(Code.WRONG_METHOD, f"/{route} takes only {', '.join(ROUTES[route])}")
    pairs = list(zip(route.split("/"), parts, strict=True))
    for subject in (part for word, part in pairs if word == "SUBJECT"):
        subjects.check_subject(subject)
        if subject.startswith(":."):
            raise RestError(Code.INVALID_SUBJECT, f"{subject:.200}: contexts are not supported")
    return ROUTES[route][method], [part for word, part in pairs if word in ("*", "SUBJECT")]


def answer(client: Client, method: str, target: str, body: bytes) -> bytes:
    """Return the JSON that answers a request. `target` is its path with the query. Raises `RestError`."""
    path, _, query = target.partition("?")
    try:
        serve, parts = _route(method, path)
        return msgspec.json.encode(serve(_Request(client, dict(parse_qsl(query)), body), *parts))
    except subjects.SubjectError as error:
        raise RestError(Code.INVALID_SUBJECT, str(error)) from None
    except subjects.InvalidSchemaError as error:
        raise RestError(Code.INVALID_SCHEMA, f"Invalid schema: {error}") from None
    except subjects.IncompatibleError as error:
        text = f"Schema being registered is incompatible with an earlier schema: {error}"
        raise RestError(Code.INCOMPATIBLE, text) from None
    except ClientError as error:
        code = Code.TIMED_OUT if error.timed_out else Code.STORE_FAILED
        raise RestError(code, f"{error}; see: raftdeck status") from None
