"""Runs the faults between clients and gateways. The gateways apply their rules: `cluster.external.proxy.faults`.

Some verbs need more than a rule. Their steps are in `api_faults`, `held_requests` and `service_faults`.

A *gateway* serves etcd's or Kafka's API for one node. A *rule* tells the gateways what a fault does to which requests.
A *tally* is a counter in a file, which all gateways share.
"""

from typing import Final

from cluster.common.exits import UsageError
from cluster.emulator.faults.apis import ERRORS, OF_SERVICES, apis_for, fitting_error
from cluster.emulator.supervisor.inject import api_faults, held_requests, service_faults
from cluster.emulator.supervisor.inject.faults import Faults, Procedure, Running
from cluster.emulator.supervisor.operations import Operation
from cluster.external.proxy.client_rules import ClientRule, Tally

_AFTER_APPEND: Final = "NOT_ENOUGH_REPLICAS_AFTER_APPEND"
"""This error says that the batch is in the log, so `client fail` applies the request too."""


def at_the_gateways(faults: Faults, fault: Running) -> Operation[None]:
    """Run a fault of the group `client`: create its tallies, apply its rule until it ends, and clean up."""
    rule = _rule(faults, fault)
    tally = Tally(faults.run_dir, fault.number, rule.times)
    # These have the affected requests, those skipped before `--nth`, and the sender and the rivals of a held request.
    counters = (
        tally,
        Tally.of_skipped(faults.run_dir, rule),
        Tally.of_held(faults.run_dir, rule.fault),
        Tally.of_others(faults.run_dir, rule.fault),
    )
    for counter in counters:
        counter.create()
    fault.tally = tally
    fault.client_rule = rule
    try:
        yield from faults.announced(fault, _between_rules(faults, fault, tally))
    finally:
        fault.read_tally()
        fault.tally = None
        for counter in counters:
            counter.remove()


def _rule(faults: Faults, fault: Running) -> ClientRule:
    """Turn the fault's options into the gateways' rule. Raises `UsageError` if the cluster lacks the API."""
    given = fault.given
    verb = fault.verb
    served = faults.operations.spec.apis
    requests = str(given.get("requests", ""))
    wanted = apis_for(given, verb.api)
    api = wanted[0] if len(wanted) == 1 else ""  # empty: all APIs
    if not faults.operations.spec.kind.needs_ports:  # the nodes serve clients without gateways
        if api and api not in served:
            raise UsageError(f"{verb.command}: this server has no {api} ports; leave out --api")
    elif not any(name in served for name in wanted):
        flags = " or ".join(f"--{name}" for name in wanted)
        fixtures = " or ".join(f"raftdeck.{name}(3)" for name in wanted)
        scenario = " or ".join(f'"{name}"' for name in wanted)
        raise UsageError(
            f"{verb.command}: this cluster has no {' or '.join(wanted)} gateways; start it with:"
            f" raftdeck up {flags}; in a test: {fixtures}; in a scenario: workload.api = {scenario}"
        )
    # `client before` injects another fault, its event, which must be of the same API.
    if "event" in given and (event := held_requests.event_of(fault)).api not in ("", api):
        raise UsageError(f"{verb.command}: {event.word} is a fault of {event.api}, not of {api}")
    # The default is the API's first error. For Kafka, the error must also be possible for these requests.
    error = str(given.get("error", ERRORS[api][0])) if "error" in verb.options else ""
    if error and api == "kafka":
        error = fitting_error(requests, given.get("error"))
    return ClientRule(
        fault=fault.number,
        effect=_effect(fault, error),
        nodes=fault.nodes,
        api=api,
        requests=tuple(filter(None, requests.split(","))),
        error=error,
        odds=int(given.get("odds", 100)),
        # A verb that names requests but has no `--times` affects only one request.
        times=1 if requests and "times" not in verb.options else fault.option("times"),
        nth=fault.option("nth") or 1,
        reset_ms=fault.option("reset_ms") if "reset_ms" in given else None,
        delay_ms=fault.option("delay_ms"),
        rate=fault.option("rate"),
        key=str(given.get("key", "")),
        topic=str(given.get("topic", "")),
        group=str(given.get("group", "")),
        seed=fault.seed % (1 << 63),
        only=str(given.get("only", "")),
        needs_service=verb.word in OF_SERVICES or (verb.word, api) == ("pause", "kafka"),
        copy=fault.option("copy"),
        is_fatal=verb.word == "crash",
    )


def _effect(fault: Running, error: str) -> str:
    """Return the verb whose effect the fault has at the gateways."""
    word = fault.verb.word
    if word in OF_SERVICES:
        return "pause" if fault.option("applied") else "before"
    return "fail-after" if (word, error) == ("fail", _AFTER_APPEND) else word


def _between_rules(faults: Faults, fault: Running, tally: Tally) -> Operation[None]:
    """Send the gateways the fault's rule, run the verb's own steps or wait for its end, and withdraw the rule.

    A verb with neither steps nor `--for` is complete as soon as the gateways have applied the rule.
    """
    try:
        fault.notes += yield from faults.publish_client_rules()
        if fault.verb.word in _STEPS:
            yield from _STEPS[fault.verb.word](faults, fault)
        elif "for_ms" in fault.verb.options:
            yield from fault.hold(tally.is_used_up)
    finally:
        fault.client_rule = None
        # Send without waiting, because a generator that is being closed cannot yield.
        faults.share_client_rules()
    if fault.verb.word == "apply-late":
        faults.operations.gateways.drain()  # so the write is applied when the fault has ended
    yield from faults.publish_client_rules()  # now wait until the gateways confirm
    fault.stands = True  # the user's request can be answered


_STEPS: Final[dict[str, Procedure]] = {
    "apply-late": lambda _, fault: fault.hold(),
    "before": held_requests.before,
    "compact": api_faults.compact,
    "crash": service_faults.crash,
    "expire-lease": api_faults.expire_leases,
    "expire-transaction": api_faults.expire_transactions,
    "move-coordinator": api_faults.move_coordinators,
    "move-leader": api_faults.move_leaders,
    "pause": service_faults.pause,
    "race": service_faults.race,
    "rebalance": api_faults.rebalance,
    "stop": service_faults.stop,
}
"""The verbs that need more than a rule at the gateways."""
