"""Stories about groups and transactions in a healthy cluster. Node 1 is the coordinator."""

import time

from tests.cluster.services.comparison.kafka import calls as c
from tests.cluster.services.comparison.kafka.client import GROUP, TRANSACTION, field, has, succeeds


def _as_member(member, topic):
    return c.heartbeat(member), c.commit(member, topic, 1), c.sync(member)


def _as_admin(group, topic):
    return (
        c.describe_group(group),
        c.committed(group, topic),
        c.delete_offset(group, topic),
        c.delete_group(group),
    )


def offsets(k):
    topic, group = k.topic("offsets"), k.name_at("offsets", GROUP)
    outsider, stranger = c.Member(group), c.Member(group, "stranger", 1)
    for label, node in ("unknown group", 1), ("wrong broker", 2):
        k.compare_all(
            label,
            *_as_member(stranger, topic),
            c.leave(stranger),
            c.join(stranger),
            *_as_admin(group, topic),
            node=node,
        )
    for version in 8, 9:
        k.compare(f"unknown group, version {version}", c.commit(stranger, topic, 1).at(version))
    nameless = c.Member("", "stranger", 1)
    k.compare_all(
        "no name",
        c.join(nameless),
        c.heartbeat(nameless),
        c.sync(nameless),
        c.leave(nameless),
        c.delete_offset("", topic),
    )
    k.compare("no name", c.commit(c.Member(""), topic, 1), k.coordinator("", GROUP))
    for label, offset, note in (
        ("plain", 5, "note"),
        ("negative", -7, ""),
        ("null note", 6, None),
        ("long note", 7, "x" * 4097),
        ("most emoji", 8, "\N{SLICE OF PIZZA}" * 2_048),
        ("too many emoji", 9, "\N{SLICE OF PIZZA}" * 3_000),
    ):
        k.compare_all(label, c.commit(outsider, topic, offset, note), c.committed(group))
    k.compare_all(
        "unknown topic",
        c.commit(outsider, "none", 1),
        c.committed(group, "none"),
        c.delete_offset(group, "none"),
    )
    k.compare_all(
        "only offsets", *_as_member(stranger, topic), c.describe_group(group), c.delete_group(group)
    )
    k.compare_all("deleted", *_as_admin(group, topic))
    k.compare("again", c.commit(outsider, topic, 1))
    k.compare_all(
        "last offset deleted",
        c.delete_offset(group, topic),
        c.committed(group),
        c.describe_group(group),
    )


def tabs(k):
    topic, group = k.topic("tabs"), k.name_at("a\tgroup", GROUP)
    holder = k.producer(k.name_at("an\tid", TRANSACTION))
    member = k.join("join", c.Member(group), topic)
    k.compare_all("member", c.sync(member), c.commit(member, topic, 1), c.committed(group))
    k.compare_all("offsets", c.add_offsets(holder, group), c.stage(holder, member, topic, 2))
    k.end("commit", holder)
    k.compare_all("committed", c.committed(group), c.leave(member))


def old_versions(k):
    """Kafka 4 closes the connection (KIP-896)."""
    topic, outsider = k.topic("old"), c.Member(k.name_at("old", GROUP))
    for oldest, call in (
        (3, c.produce(topic)),
        (2, c.commit(outsider, topic, 1)),
        (2, c.create("older", [1])),
        (1, c.call("DescribeConfigs", 1, 1, resources=[])),
        (1, c.call("DeleteTopics", 1, 1, topic_names=["older"], timeout_ms=c.WAIT_MS)),
    ):
        k.compare_all("versions", call.at(oldest - 1), call.at(oldest))


def groups(k):
    topic, group = k.topic("groups"), k.name_at("groups", GROUP)
    new = c.Member(group)
    k.compare("short session", c.join(new).but(session_timeout_ms=5_999))
    k.compare("no protocols", c.join(new).but(protocols=[]))
    k.compare("no protocol type", c.join(new).but(protocol_type=""))
    first = k.join("first", new, topic)
    k.compare_all("completing", c.describe_group(group), *_as_member(first, topic))
    k.compare_all("stable", *_as_member(first, topic), *_as_admin(group, topic))
    k.compare_all("wrong generation", *_as_member(first._replace(generation_id=9), topic))
    k.compare_all("no generation", *_as_member(first._replace(generation_id=-1), topic))
    k.compare_all("outsider", *_as_member(new, topic), c.leave(new))
    k.compare_all(
        "other protocol", c.join(new, protocol="x"), c.sync(first).but(protocol_name="x").at(5)
    )
    static = new._replace(group_instance_id="static")
    joined = k.begin(1, c.join(static, topic))
    k.wait(1, c.describe_group(group), has(group_state="PreparingRebalance"))
    k.compare_all("preparing", *_as_member(first, topic), *_as_admin(group, topic))
    k.compare("first", c.leave(first))
    old = static._replace(member_id=joined()["member_id"], generation_id=2)
    k.compare_all("has left", *_as_member(first, topic), c.leave(first), c.join(first))
    k.compare("static", c.sync(old))
    successor = k.join("successor", static, topic)
    k.compare_all("fenced", *_as_member(old, topic), c.leave(old), c.join(old))
    k.compare_all("successor", *_as_member(successor, topic), c.leave(static))
    k.compare_all("empty", *_as_member(successor, topic), c.describe_group(group))
    k.compare("after empty", c.join(static).but(rebalance_timeout_ms=100))


def _as_holder(holder, topic, group):
    return (
        c.add_partitions(holder, topic),
        c.add_offsets(holder, group),
        c.stage(holder, c.Member(group), topic, 1),
        c.produce(topic, by=holder, sequence=0),
        c.end(holder),
        c.init(holder),
    )


def visible(topic, group):
    """Return what a consumer with read_committed asks."""
    return (
        c.fetch(topic).but(isolation_level=1),
        c.list_offsets(topic).but(isolation_level=1),
        c.committed(group, topic).but(require_stable=True),
    )


def transactions(k):
    topic, group, name = k.topic("txn"), k.name_at("txn", GROUP), k.name_at("txn", TRANSACTION)
    k.compare("no name", c.init(c.Producer("")))
    k.compare("half an identity", c.init(c.Producer(name, 5)))
    for timeout_ms in 0, 900_001:
        k.compare(
            f"timeout {timeout_ms}", c.init(c.Producer(name)).but(transaction_timeout_ms=timeout_ms)
        )
    k.compare_all(
        "unknown id",
        c.describe_transaction(name),
        *_as_holder(c.Producer(name, 5, 0), topic, group),
    )
    old, holder = k.producer(name), k.producer(name)
    k.compare_all(
        "wrong broker", *_as_holder(holder, topic, group), c.describe_transaction(name), node=2
    )
    for label, wrong in (
        ("fenced", old),
        ("later epoch", holder.shifted(5)),
        ("wrong id", holder._replace(producer_id=1 << 40)),
    ):
        k.compare_all(label, *_as_holder(wrong, topic, group))
    k.compare_all("not begun", c.end(holder), c.describe_transaction(name))
    for label, of_produce, of_commit in ("old", 10, 3), ("new", 11, 4):
        k.compare_all(
            f"not added, {label} version",
            c.produce(topic, by=holder, sequence=0).at(of_produce),
            c.stage(holder, c.Member(group), topic, 1).at(of_commit),
        )
    _commit(k, holder, topic, group)
    _take_over(k, holder, topic, group)


def _commit(k, holder, topic, group):
    name = holder.transactional_id
    k.compare("unknown topic", c.add_partitions(holder, topic, "none"))
    k.compare_all(
        "open",
        *_as_holder(holder, topic, group)[:4],
        *visible(topic, group),
        c.describe_transaction(name),
        c.describe_producers(topic),
    )
    k.compare(
        "open",
        c.call(
            "ListTransactions",
            0,
            1,
            state_filters=["Ongoing", "No"],
            producer_id_filters=[holder.producer_id],
        ),
    )
    k.compare("stranger", c.stage(holder, c.Member(group, "stranger", 1), topic, 2))
    k.compare("later plain commit", c.commit(c.Member(group), topic, 9))
    k.end("commit", holder)
    k.compare_all("committed", *visible(topic, group), c.end(holder), c.describe_transaction(name))
    k.compare("other outcome", c.end(holder, "abort"))


def _take_over(k, holder, topic, group):
    name = holder.transactional_id
    k.compare_all(
        "second", c.add_partitions(holder, topic), c.produce(topic, by=holder, sequence=1)
    )
    k.compare("takeover", c.init(c.Producer(name)), until=bool)
    successor = k.producer(name)
    k.compare_all("taken over", *_as_holder(holder, topic, group), *visible(topic, group))
    k.compare_all("successor", c.describe_transaction(name), c.end(successor, "abort"))
    k.compare_all(
        "third", c.add_partitions(successor, topic), c.produce(topic, by=successor, sequence=0)
    )
    k.compare(
        "plain batch in a transaction",
        c.produce(topic, by=successor._replace(transactional_id=None), sequence=1),
    )
    rival = k.producer(k.name_at("rival", TRANSACTION))
    for offset, each in (20, successor), (30, rival):
        k.compare_all(
            f"offset {offset}",
            c.add_offsets(each, group),
            c.stage(each, c.Member(group), topic, offset),
        )
    k.end("rival", rival)
    k.end("third", successor)
    k.compare("overlapping transactions", c.committed(group))


def random_transactions(k):
    """Two producers and a plain consumer commit the offsets of one group."""
    topics, group = [k.topic(f"mixed{n}") for n in range(2)], k.name_at("mixed", GROUP)
    holders = [k.producer(k.name_at(f"mixed{n}", TRANSACTION)) for n in range(2)]
    sequences = {}
    for step in range(40):
        holder, topic, label = k.draw.choice(holders), k.draw.choice(topics), f"step {step}"
        match k.draw.choice(["write", "stage", "stage", "plain", "commit", "commit", "abort"]):
            case "write":
                k.compare(label, c.add_partitions(holder, topic))
                sequence = sequences.get((holder, topic), 0)
                answer = k.compare(
                    label, c.produce(topic, b"%d" % step, by=holder, sequence=sequence)
                )
                sequences[holder, topic] = sequence + succeeds(answer)
            case "stage":
                topic = topics[holders.index(holder)]
                k.compare_all(
                    label,
                    c.add_offsets(holder, group),
                    c.stage(holder, c.Member(group), topic, step),
                )
            case "plain":
                k.compare(label, c.commit(c.Member(group), topic, step))
            case outcome:
                k.end(label, holder, outcome)
        k.compare_all(label, *visible(topic, group))
        k.compare(f"{label}, unstable", c.committed(group))


def _is_overdue(described):
    age_ms = 1000 * time.time() - field(described, "transaction_start_time_ms")
    return age_ms > field(described, "transaction_timeout_ms")


def late(k):
    """Only a periodic sweep aborts a transaction after its timeout. So most late commits succeed."""
    topic, name = k.topic("late-commit"), k.name_at("late", TRANSACTION)
    for _ in range(5):
        answer = k.wait(1, c.init(c.Producer(name)).but(transaction_timeout_ms=100))
        holder = c.Producer(name, answer["producer_id"], answer["producer_epoch"])
        k.wait(1, c.add_partitions(holder, topic))
        k.wait(1, c.describe_transaction(name), _is_overdue)
        if succeeds(k.ask(1, c.end(holder))):
            break
    k.compare(
        "outcome",
        c.describe_transaction(name),
        until=lambda x: "Complete" in field(x, "transaction_state"),
    )


def expired(k):
    topic, group, name = (
        k.topic("expired"),
        k.name_at("expired", GROUP),
        k.name_at("expired", TRANSACTION),
    )
    answer = k.wait(1, c.init(c.Producer(name)).but(transaction_timeout_ms=500))
    holder = c.Producer(name, answer["producer_id"], answer["producer_epoch"])
    k.compare("begin", c.add_partitions(holder, topic))
    k.compare("aborted", c.describe_transaction(name), until=has(transaction_state="CompleteAbort"))
    k.compare("new version", c.end(holder).at(4))
    k.compare_all("aborted", *_as_holder(holder, topic, group), *visible(topic, group))
