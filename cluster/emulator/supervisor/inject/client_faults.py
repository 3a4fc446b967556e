"""Runs the faults between clients and gateways. The gateways apply their rules: `cluster.external.proxy.faults`.

Some verbs need more than a rule. Their steps are in `api_faults` and `held_requests`.
"""

from typing import Final

from cluster.common.exits import UsageError
from cluster.emulator.faults.apis import ERRORS, apis_for, fitting_error
from cluster.emulator.supervisor.inject import api_faults, held_requests
from cluster.emulator.supervisor.inject.faults import Faults, Procedure, Running
from cluster.emulator.supervisor.operations import Operation
from cluster.external.proxy.client_rules import ClientRule, Tally

_AFTER_APPEND: Final = "NOT_ENOUGH_REPLICAS_AFTER_APPEND"
"""This error says that the batch is in the log, so `client fail` applies the request too."""


def at_the_gateways(faults: Faults, fault: Running) -> Operation[None]:
    """Run any fault of the group `client`."""
    rule = _rule(faults, fault)
    tally = Tally(faults.run_dir, fault.number, rule.times)
    files = (
        tally,
        Tally.of_skipped(faults.run_dir, rule),
        Tally.of_others(faults.run_dir, rule.fault),
    )
    for counter in files:
        counter.create()
    fault.tally = tally
    fault.client_rule = rule
    try:
        yield from faults.announced(fault, _between_rules(faults, fault, tally))
    finally:
        fault.read_tally()
        fault.tally = None
        for counter in files:
            counter.remove()


def _rule(faults: Faults, fault: Running) -> ClientRule:
    """Return what the gateways must do. Raises `UsageError` if the cluster lacks the API."""
    given = fault.given
    verb = fault.verb
    served = faults.operations.spec.apis
    requests = str(given.get("requests", ""))
    wanted = apis_for(given, verb.api)
    api = wanted[0] if len(wanted) == 1 else ""
    if not faults.operations.spec.kind.needs_ports:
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
    if "event" in given and (event := held_requests.event_of(fault)).api not in ("", api):
        raise UsageError(f"{verb.command}: {event.word} is a fault of {event.api}, not of {api}")
    error = str(given.get("error", ERRORS[api][0])) if "error" in verb.options else ""
    if error and api == "kafka":
        error = fitting_error(requests, given.get("error"))
    return ClientRule(
        fault=fault.number,
        effect="fail-after" if (verb.word, error) == ("fail", _AFTER_APPEND) else verb.word,
        nodes=fault.nodes,
        api=api,
        requests=tuple(filter(None, requests.split(","))),
        error=error,
        odds=int(given.get("odds", 100)),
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
    )


def _between_rules(faults: Faults, fault: Running, tally: Tally) -> Operation[None]:
    """Give the gateways the rule, and take it back at the end. They apply a verb without a duration at once."""
    try:
        fault.notes += yield from faults.publish_client_rules()
        if fault.verb.word in _STEPS:
            yield from _STEPS[fault.verb.word](faults, fault)
        elif "for_ms" in fault.verb.options:
            yield from fault.hold(tally.is_used_up)
    finally:
        fault.client_rule = None
        faults.share_client_rules()
    if fault.verb.word == "apply-late":
        faults.operations.gateways.drain()  # so the write is applied when the fault has ended
    yield from faults.publish_client_rules()
    fault.stands = True


_STEPS: Final[dict[str, Procedure]] = {
    "apply-late": lambda _, fault: fault.hold(),
    "before": held_requests.before,
    "compact": api_faults.compact,
    "expire-lease": api_faults.expire_leases,
    "expire-transaction": api_faults.expire_transactions,
    "move-coordinator": api_faults.move_coordinators,
    "move-leader": api_faults.move_leaders,
    "pause": held_requests.pause,
    "rebalance": api_faults.rebalance,
}
"""The verbs that need more than a rule at the gateways."""
