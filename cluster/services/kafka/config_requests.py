"""DescribeConfigs, AlterConfigs and IncrementalAlterConfigs."""

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Final

from kafka import errors

from cluster.client.types import ClientError
from cluster.common.files.endpoints import HOST
from cluster.services.kafka import configs
from cluster.services.kafka.configs import CONFIGS, Kind
from cluster.services.kafka.groups import SESSION_MS_MAX, SESSION_MS_MIN, session_ms_min
from cluster.services.kafka.topics import Topics, check_name
from cluster.services.kafka.wire import CodeError, Fields, outcome
from node.dlog.catalog import LogSpec

_TOPIC, _BROKER = 2, 4
_SET, _DELETE, _APPEND, _SUBTRACT = range(4)
_OF_TOPIC: Final = 1
_STATIC: Final = 4
_DEFAULT: Final = 5
_FIXED: Final[dict[str, tuple[Kind, str | None]]] = {
    "auto.create.topics.enable": (Kind.BOOLEAN, "true"),
    "auto.leader.rebalance.enable": (Kind.BOOLEAN, "true"),
    "delete.topic.enable": (Kind.BOOLEAN, "true"),
    "fetch.max.bytes": (Kind.INT, "57671680"),
    "group.max.session.timeout.ms": (Kind.INT, str(SESSION_MS_MAX)),
    "group.min.session.timeout.ms": (Kind.INT, str(SESSION_MS_MIN)),
    "log.cleaner.enable": (Kind.BOOLEAN, "true"),
    "log.flush.interval.ms": (Kind.LONG, None),
    "log.retention.check.interval.ms": (Kind.LONG, "300000"),
    "log.retention.hours": (Kind.INT, "168"),
    "log.retention.minutes": (Kind.INT, None),
    "log.retention.ms": (Kind.LONG, None),
    "log.roll.hours": (Kind.INT, "168"),
    "log.roll.jitter.hours": (Kind.INT, "0"),
    "log.roll.jitter.ms": (Kind.LONG, None),
    "log.roll.ms": (Kind.LONG, None),
    "offset.metadata.max.bytes": (Kind.INT, "4096"),
    "socket.request.max.bytes": (Kind.INT, "104857600"),
    "transaction.max.timeout.ms": (Kind.INT, "900000"),
}
"""Kafka's defaults for the configs of a broker. Of one setting in several units, only one has a value."""
_Edit = Callable[[dict[str, str], Sequence[Any]], dict[str, str]]


class ConfigRequests:
    """The configs of topics are stored in the catalog. Those of brokers follow from the cluster's settings."""

    def __init__(self, topics: Topics) -> None:
        self._topics = topics

    def describe(self, request: Any) -> Fields:
        """Answer DescribeConfigs. Without a quorum the last catalog counts, as the metadata cache does in Kafka."""
        failure: ClientError | None = None
        try:
            if any(each.resource_type == _TOPIC for each in request.resources):
                self._topics.refresh()
        except ClientError as error:
            failure = error

        def describe(resource: Any) -> Fields:
            if resource.resource_type == _TOPIC:
                check_name(resource.resource_name)
            if resource.resource_type != _TOPIC:
                found = self._of_broker(resource)
            elif failure is not None and resource.resource_name not in self._topics.catalog.by_name:
                raise CodeError(errors.UnknownTopicOrPartitionError, str(failure))
            else:
                found = described(self._topics.log(resource.resource_name))
            keys = resource.configuration_keys
            hidden: Fields = {} if request.include_synonyms else {"synonyms": []}
            return {"configs": [x | hidden for x in found if not keys or x["name"] in keys]}

        nothing: Fields = {"configs": []}
        results = [named(x) | nothing | outcome(describe, x) for x in request.resources]
        return {"results": results}

    def _of_broker(self, resource: Any) -> list[Fields]:
        brokers, name = self._topics.brokers, resource.resource_name
        if resource.resource_type != _BROKER:
            raise CodeError(errors.InvalidRequestError, "only topics and brokers have configs")
        if not name:  # the dynamic defaults of the cluster
            return []
        if name != str(brokers.node):
            text = f"Unexpected broker id, expected {brokers.node} or empty string, but received {name:.100}"
            raise CodeError(errors.InvalidRequestError, text)
        address = f"PLAINTEXT://{HOST}:{brokers.members[brokers.node]}"
        static = {
            "advertised.listeners": (Kind.STRING, address),
            "broker.id": (Kind.INT, name),
            "broker.session.timeout.ms": (Kind.INT, self._topics.spec.broker_session_ms),
            "default.replication.factor": (Kind.INT, self._topics.default_replicas()),
            "listeners": (Kind.STRING, address),
            "node.id": (Kind.INT, name),
            "num.partitions": (Kind.INT, self._topics.spec.kafka_partitions),
        }
        if (least_ms := session_ms_min(self._topics.spec)) != SESSION_MS_MIN:
            static["group.min.session.timeout.ms"] = Kind.INT, least_ms
        found = [entry(kind, (key, str(x), _STATIC)) for key, (kind, x) in static.items()]
        defaults = {x.of_broker: (x.kind, x.default) for x in CONFIGS.values() if x.of_broker}
        found += [
            entry(kind, (key, x, _DEFAULT))
            for key, (kind, x) in (defaults | _FIXED).items()
            if key not in static
        ]
        return [each | {"read_only": True} for each in found]

    def replace(self, request: Any) -> Fields:
        """Answer AlterConfigs. A config that it does not name returns to its default."""
        return self._alter(
            request, lambda _, given: {x.name: x.value for x in given if x.value is not None}
        )

    def edit(self, request: Any) -> Fields:
        """Answer IncrementalAlterConfigs."""
        return self._alter(request, _edited)

    def _alter(self, request: Any, edit: _Edit) -> Fields:
        counts = Counter((x.resource_type, x.resource_name) for x in request.resources)

        def alter(resource: Any) -> None:
            if resource.resource_type != _TOPIC:
                text = "only the configs of topics can be changed; for a broker, see: raftdeck up --help"
                raise CodeError(errors.InvalidRequestError, text)
            if counts[_TOPIC, resource.resource_name] > 1:
                raise CodeError(errors.InvalidRequestError, "the request names this topic twice")
            if len({each.name for each in resource.configs}) < len(resource.configs):
                raise CodeError(errors.InvalidRequestError, "the request names a config twice")
            self._check(resource, edit)

            def change(log: LogSpec) -> LogSpec:
                return configs.configured(log, edit(configs.own(log), resource.configs))

            self._topics.update(resource.resource_name, change, is_trial=request.validate_only)

        return {"responses": [named(x) | outcome(alter, x) for x in request.resources]}

    def _check(self, resource: Any, edit: _Edit) -> None:
        """Raise `CodeError` for what Kafka refuses before it looks for the topic."""
        topics, name = self._topics, resource.resource_name
        if not name:
            raise CodeError(errors.InvalidRequestError, "the request names no topic")
        if edit is not _edited and any(x.value is None for x in resource.configs):
            raise CodeError(errors.InvalidRequestError, "a config has no value")
        check_name(name)
        if name not in topics.catalog.by_name:
            configs.configured(LogSpec(name), edit({}, resource.configs))


def named(resource: Any) -> Fields:
    """Return the fields by which a response names a resource."""
    return {"resource_type": resource.resource_type, "resource_name": resource.resource_name}


def _edited(found: dict[str, str], edits: Sequence[Any]) -> dict[str, str]:
    for edit in edits:
        name, operation, config = edit.name, edit.config_operation, CONFIGS.get(edit.name)
        if operation == _DELETE:
            found.pop(name, None)
        elif edit.value is None:
            raise CodeError(errors.InvalidRequestError, f"Null value not supported for: {name}")
        elif operation == _SET:
            found[name] = edit.value
        elif operation not in (_APPEND, _SUBTRACT):
            raise CodeError(errors.InvalidRequestError, f"there is no operation {operation}")
        elif config is None or config.kind is not Kind.LIST:
            text = f"{name} is not a list, so nothing can be appended or subtracted"
            raise CodeError(errors.InvalidConfigurationError, text)
        else:
            old, given = configs.items(found.get(name, config.default)), configs.items(edit.value)
            new = old + given if operation == _APPEND else [x for x in old if x not in given]
            found[name] = ",".join(dict.fromkeys(new))
    return found


def described(log: LogSpec) -> list[Fields]:
    """Return all configs of a topic, as DescribeConfigs lists them."""
    own, defaults, found = configs.own(log), configs.defaults(log), []
    for name in sorted(CONFIGS.keys() | own.keys()):
        config = CONFIGS.get(name)
        values = [(name, own[name], _OF_TOPIC)] if name in own else []
        values += [(config.of_broker or name, defaults[name], _DEFAULT)] if config else []
        found.append(entry(config.kind if config else Kind.STRING, *values) | {"name": name})
    return found


def entry(kind: Kind, *values: tuple[str, str | None, int]) -> Fields:
    """Describe a config. Each value comes with its name and its source; the first one is in force."""
    name, value, source = values[0]
    return {
        "name": name,
        "value": value,
        "read_only": False,
        "is_default": source == _DEFAULT,
        "config_source": source,
        "is_sensitive": False,
        "synonyms": [{"name": x[0], "value": x[1], "source": x[2]} for x in values],
        "config_type": int(kind),
        "documentation": None,
    }
