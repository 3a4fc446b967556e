"""Steps that cut the power, and what the operator does afterwards."""

from raftdeck import Range

from cluster.client.core import group_of
from cluster.client.dlog.groups import key_of
from tests.cluster.walk import checks, log_steps

KILL = ("node", "kill")
CUTS = (KILL, KILL, ("disk", "powercut"), ("disk", "torn"))
"""In power-loss mode, a kill is a power cut too, and it does not wait for a write."""


def cut_some_or_all(desk, rng):
    """An election just before the cut syncs the Raft log, but no records, so the two logs lose different times."""
    count = rng.choice([1, 2, 4, 4, 4, 4, 4])
    victims = sorted(rng.sample(desk.members, min(count, len(desk.members))))
    if rng.random() < 0.4 and not desk.absent:
        desk.call("node", "lead", rng.choice(desk.members), codes=(0, 1, 6))
    cut_power(desk, victims, rng.choice(CUTS) if desk.knobs["power_loss"] else KILL)
    if rng.random() < 0.5:
        checks.check_all(desk)


def cut_power(desk, victims, verb=KILL):
    """Cut the power, end all faults, and start the nodes again."""
    if desk.absent and verb != KILL:  # a frozen node cannot play the fault
        verb = KILL
    if alive := [node for node in victims if desk.is_alive(node)]:
        desk.call(*verb, ",".join(map(str, alive)))
    desk.call("node", "heal", "all")
    if not all(map(desk.is_alive, desk.members)):
        desk.call("node", "start", "down")
    desk.absent = None
    if desk.may_lose_writes:
        adopt_what_survived(desk)


def adopt_what_survived(desk):
    model = desk.model
    desk.settle()
    checks.check_catalog(desk)
    adopt_keys(desk)
    desk.abort_open_transaction()
    for log in log_steps.all_logs(desk):
        dismiss_members(desk, log)
        lost = model.adopt_records(log, *checks.read_with_spans(desk, log))
        desk.note(f"  {log.name} has lost {lost} unsynced records")


def adopt_keys(desk):
    with desk.client() as client:
        found = {x.key: x.value for x in client.scan(checks.USER_KEYS)}
    lost = desk.model.adopt_keys(found, lambda key: group_of(key, desk.cluster.spec.groups))
    desk.note(f"  the keys have lost {lost} writes")


def dismiss_members(desk, log):
    """A consumer whose leaving is lost would keep its share of the partitions for a whole session."""
    members = Range(*(key_of(checks.group_name(log), x) for x in ("members/", "members0")))
    with desk.admin() as admin:
        for item in list(admin.map.scan(members)):
            admin.map.delete(item.key)
