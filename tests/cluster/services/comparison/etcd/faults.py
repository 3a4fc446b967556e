"""Episodes with faults. Each waits until a state holds, and then asks a member what it does in that state."""

import threading
from concurrent.futures import ThreadPoolExecutor, wait

from cluster.emulator.faults.apis import ETCD_ERRORS
from tests.cluster.services.comparison.etcd.client import received
from tests.cluster.services.comparison.etcd.stage import DATA, NEEDS_LEADER, STALE, staged
from tests.cluster.services.comparison.rows import assert_explored
from tests.support.waiting import until, wait_until

SILENCE_S = 3
"""A member that could answer from its own state has done so after this time."""


def events_up_to(responses, revision):
    """How events are divided into responses depends on the timing."""
    events = []
    while not events or int(events[-1]["kv"]["mod_revision"]) < revision:
        if "events" not in (response := received(responses)):
            return [*events, response]
        events += response["events"]
    return events


@staged
def cut_off(stage):
    """While a member is cut off, the others change keys and roles, and compact."""
    stage.add_users()
    node = stage.rng.choice([stage.leader, stage.follower])
    member, other = stage.members[node], stage.members[stage.other]
    with member.open("Watch") as (send, patient), member.open("Watch", **NEEDS_LEADER) as (also, eager):  # fmt: skip
        send(create_request=DATA)
        also(create_request=DATA)
        yield "watches begin", [received(patient), received(eager)]
        stage.cut("isolate", node)
        stage.await_leader(stage.other, other_than=node)
        other.must("RoleAdd", name="new")
        yield "stale get after a change of roles", stage.ask(node, "stale get")
        other.must("Compact", revision=(revision := stage.write(stage.other)))
        yield "an open watch that requires a leader", received(eager)
        yield from stage.probe("majority", stage.other)
        yield from stage.probe("no leader", node)
        stage.heal()
        yield "an open watch after the cut", events_up_to(patient, revision)
    yield from stage.probe("healed", node)


@staged
def offline(stage):
    """One member is dead or frozen, and then a second one."""
    stage.act(stage.rng.choice(["kill", "pause"]), stage.other)
    yield "the absent member", stage.ask(stage.other, "stale get", timeout_s=SILENCE_S)
    yield from stage.probe("one is absent", stage.follower)
    last, second = stage.rng.sample([stage.leader, stage.follower], 2)
    stage.act("kill", second)
    stage.await_no_leader(last)
    yield from stage.probe("no leader", last)
    yield "no leader: snapshot", stage.members[last].ask("Snapshot")
    stage.act("kill", last)
    stage.act("start", last)
    yield "started without a quorum", stage.ask(last, "stale get", timeout_s=2 * SILENCE_S)
    stage.heal()
    yield from stage.probe("healed", last)


@staged
def restarted(stage):
    """A member misses writes, a compaction and a login. Then all members restart."""
    stage.add_users()
    node = stage.rng.choice([stage.leader, stage.follower])
    member, other = stage.members[node], stage.members[stage.other]
    stage.write(node)
    member.must("Defragment")  # etcd saves its state now, and so will not replay the logins
    stage.act("kill", node)
    stage.await_leader(stage.other, other_than=node)
    other.must("Compact", revision=(revision := stage.write(stage.other)))
    other.ask("Authenticate", name="ann", password="p")
    stage.act("start", node)
    stage.insist(node, "Authenticate", name="root", password="p")
    yield "a token from its downtime", stage.ask(node, "stale get", "ann")
    stage.log_in(node)
    yield from stage.probe("one has restarted", node)
    for start in (revision - 1, revision):
        with member.open("Watch") as (send, responses):
            send(create_request={**DATA, "start_revision": start})
            yield "a watch resumes", [received(responses), received(responses)]
    member.must("Defragment")
    stage.cluster.act("kill", "all")
    stage.cluster.act("start", "all")
    yield "a token from before the restart", stage.ask(node, "stale get")
    stage.log_in(node)
    yield from stage.probe("all have restarted", node)


@staged
def lagging(stage):
    """A follower gets its messages late, and then not at all."""
    stage.add_users()
    node, leader = stage.follower, stage.members[stage.leader]
    stage.cluster.net.delay(f"n{node}", by=f"{stage.rng.randint(50, 150)}ms", seconds=120)
    stage.write(stage.leader)
    yield "a get waits for the writes", stage.ask(node, "get")
    yield from stage.probe("slow", node)
    stage.heal()
    stage.cut("deaf", node)
    leader.must("UserRevokeRole", name="ann", role="ann")
    yield "a revoked role", stage.ask(node, "stale get", "ann")
    revision = stage.write(stage.leader)
    yield "a revision of the others", stage.members[node].ask("Range", **STALE, revision=revision)
    leader.ask("Authenticate", name="ann", password="p")
    answer = stage.ask(node, "stale get", "ann", timeout_s=SILENCE_S)
    yield "a token that it has not heard of is accepted", isinstance(answer, dict)
    stage.heal()
    yield from stage.probe("caught up", node)


@staged
def pending(stage):
    """Calls wait for a leader or for a lock, while their permissions and leases end."""
    stage.add_users()
    member, leader = stage.members[stage.follower], stage.members[stage.leader]
    stage.cut("isolate", stage.follower)
    stage.await_no_leader(stage.follower)
    with ThreadPoolExecutor(6) as pool:
        calls = {(x, who): pool.submit(stage.ask, stage.follower, x, who) for x, who in (("put", "root"), ("put", "ann"), ("renew", "root"))}  # fmt: skip
        yield "calls that end without a leader", len(wait(calls.values(), timeout=0.5).done)
        leader.must("UserRevokeRole", name="ann", role="ann")
        stage.heal()
        for (probe, who), call in calls.items():
            yield f"{probe} by {who} across a change of roles", call.result()
        for method in ("Lock", "Campaign"):
            for lease in (2, 3, 4):
                leader.must("LeaseGrant", ID=lease, TTL=600)
            yield f"{method}: first", "header" in member.ask(method, name=b"q", lease=2)
            waiters = []
            for lease in (3, 4):
                waiters.append(pool.submit(member.ask, method, name=b"q", lease=lease))
                until(lambda key=b"q/%d" % lease: leader.must("Range", key=key).count)
            for lease in (3, 2):
                leader.must("LeaseRevoke", ID=lease)
            for label, waiter in zip(("revoked", "next"), waiters, strict=True):
                answer = waiter.result()
                yield f"{method}: {label}", answer if isinstance(answer, str) else sorted(answer)
            leader.must("LeaseRevoke", ID=4)


def errors_during(stage, node, probes, change):
    """Repeat the probes during a change, and return the kinds of errors of each.

    A call does not wait for the one before. That one may have been replicated just before the leader failed: then it
    succeeds after the election, and no call would have met the dead leader.
    """
    done, calls = threading.Event(), {probe: [] for probe in probes}

    def repeat():
        while not done.wait(0.2):
            for probe in probes:
                calls[probe].append(pool.submit(stage.ask, node, probe))

    with ThreadPoolExecutor(40 * len(probes)) as pool:  # a call times out after 35 rounds
        repeating = pool.submit(repeat)
        try:
            change()
        finally:
            done.set()
            repeating.result()
    for probe in probes:
        answers = (call.result() for call in calls[probe])
        yield probe, sorted({answer for answer in answers if isinstance(answer, str)})


@staged
def failover(stage):
    """The client of a follower keeps calling while the leader dies or freezes."""

    def fail_over():
        stage.act(verb, stage.leader)
        stage.await_leader(stage.follower, other_than=stage.leader)

    probes = ("put", "get", "stale get", "renew", "leases", "alarms", "list users")
    for verb in stage.rng.sample(["kill", "pause"], 2):
        for probe, errors in errors_during(stage, stage.follower, probes, fail_over):
            yield f"{verb}: {probe}", errors
        stage.heal()
    member = stage.members[stage.follower]
    member.must("LeaseGrant", ID=2, TTL=3)
    revision = member.must("Put", key=b"a/short", lease=2).header.revision
    with member.open("Watch") as (send, responses):
        send(create_request={**DATA, "start_revision": revision + 1})
        stage.cut("isolate", stage.leader)
        yield "a leader that was just cut off renews", stage.ask(stage.leader, "renew")
        yield "a lease expires under the next leader", [received(responses), received(responses)]
    yield "an expired lease", member.ask("LeaseKeepAlive", ID=2)


@staged
def late(stage):
    """Writes time out at a jammed follower, and reach the leader afterwards. Meanwhile one of two leases expires."""
    member, leader = stage.members[stage.follower], stage.members[stage.leader]
    leader.must("LeaseGrant", ID=2, TTL=3)
    leader.must("Put", key=b"b/short", lease=2)
    member.must("Put", key=b"b/deleted")  # a gateway never sends its first write into a jam
    keys = {"key": b"b/", "range_end": b"b0"}
    writes = {
        "Put": {"key": b"b/put"},
        "Txn": {"success": [{"request_put": {"key": b"b/txn"}}]},
        "DeleteRange": {"key": b"b/deleted"},
    }

    def stored():
        return [x.key for x in leader.must("Range", **keys).kvs]

    stage.cut("jam", stage.follower)
    with ThreadPoolExecutor(len(writes)) as pool:
        calls = {x: pool.submit(member.ask, x, **fields) for x, fields in writes.items()}
    for method, call in calls.items():
        yield f"jammed: {method}", call.result()
        assert call.result() == ": ".join(ETCD_ERRORS["ErrTimeout"])
        assert_explored("etcd", method, "apply-late")
    until(lambda: b"b/short" not in stored())
    yield "one lease has expired", leader.ask("LeaseLeases")
    yield "after the timeouts", leader.ask("Range", **keys)
    assert stored() == [b"b/deleted"]
    stage.heal()
    until(lambda: stored() == [b"b/put", b"b/txn"])
    yield "after the jam", member.ask("Range", **keys)


def add_when_healthy(member, fields):
    """A member that has returned counts as connected only after 5 s."""

    def add():
        answer = member("MemberAdd", **fields)
        return "unhealthy cluster" not in str(answer) and answer

    return wait_until(add, 30) or "unhealthy cluster"


@staged
def members(stage):
    """Five members lose one, add one, and hand the leadership over."""
    leader, ids = stage.members[stage.leader], stage.ids
    new = {"peerURLs": ["unix://absent:0"]}
    yield "a follower hands over", stage.members[stage.follower].ask("MoveLeader", targetID=ids[stage.other])  # fmt: skip
    yield "promote a voter", leader.ask("MemberPromote", ID=ids[stage.other])
    yield "the leader hands over", leader.ask("MoveLeader", targetID=ids[stage.follower])
    stage.await_leader(stage.other, other_than=stage.leader)
    stage.settle()
    leader = stage.members[stage.leader]
    stage.act("kill", stage.follower)
    stage.act("kill", stage.other)
    yield "a dead member", stage.ask(stage.other, "status", timeout_s=SILENCE_S)
    yield "two are dead: add", leader.ask("MemberAdd", **new)
    yield "two are dead: remove a third", leader.ask("MemberRemove", ID=ids[stage.leader])
    stage.act("start", stage.other)
    stage.insist(stage.other, "Range", **DATA)
    for label, fields in (
        ("a voter", new),
        ("a learner", {"peerURLs": ["unix://learner:0"], "isLearner": True}),
    ):
        answer = add_when_healthy(leader, fields)
        yield (
            f"one is dead: add {label}",
            answer if isinstance(answer, str) else len(answer.members),
        )
        if not isinstance(answer, str):
            if label == "a voter":
                listed = leader.must("MemberList").members
                yield "the new member has started", all(one.name for one in listed)
            stage.insist(stage.leader, "MemberRemove", ID=answer.member.ID)
