"""What the manual promises for each workload and for a server in general, and the mutant that breaks each promise.

A promise quotes the manual; " | " separates the places that say the same. `tests/repo/test_promises.py` demands that
every sentence of those passages has a quote here, or in `NO_PROMISE`.
"""

from typing import NamedTuple


class Flaw(NamedTuple):
    """A flaw of a server in memory (`world.py`), and the anomaly or the check that must name it."""

    quotes: str
    name: str
    found_as: str
    """Empty for any anomaly of the transactions' model."""


class Rows(NamedTuple):
    """Wrong servers on real processes, from `verdict_rows.py`."""

    quotes: str
    names: str


class Bug(NamedTuple):
    """A scenario whose planted bug (`chaos_bugs.py`) fails this check of raftdeck's own nodes."""

    quotes: str
    scenario: str
    found_as: str


class Tested(NamedTuple):
    """A test that has its own mutant."""

    quotes: str
    test: str


# fmt: off
_REGISTER = [
    Flaw("No read is stale", "stale_reads", "stale"),
    Flaw("no value is damaged", "damages", "unwritten"),
]
_SUM = "The final reads return the sum"
_TRANSACTIONS = [
    Flaw("The `--consistency-models`", "races", ""),
    Flaw("The `--consistency-models`", "write_skew", ""),
    Flaw("The `--consistency-models`", "loses_tail", ""),
    Flaw("The `--consistency-models`", "stale_reads", ""),
]
SERVER = "a server"

PROMISES = {
    "bank": [
        Flaw("No transaction is partly applied", "applies_half", "wrong-total"),
        Flaw("the last balances fit the transfers", "loses_tail", "lost"),
    ],
    "cas": [*_REGISTER, Flaw("refused only if the key has another value", "stale_refusals", "wrong-refusal")],
    "counter": [Flaw("No write is applied twice", "applies_twice", "counter")],
    "files": _REGISTER,
    "list-append": [Flaw("The transactions fit a serial order", "write_skew", "list-append")],
    "lock": [Flaw("Two holders of a lock never both write", "ignores_tokens", "two-holders")],
    "log": [
        Flaw("No record is lost", "drops_records", "lost"),
        Flaw("duplicated", "applies_twice", "duplicate"),
        Flaw("reordered", "reorders", "out-of-order"),
    ],
    "percolator": [
        Flaw("Each transaction reads a snapshot", "no_snapshot", "wrong-total"),
        Flaw("none is partly applied", "applies_half", "wrong-total"),
    ],
    "register": _REGISTER,
    "set": [Flaw("No acknowledged write is lost", "loses_tail", "lost")],
    "watch": [
        Flaw("No event is lost", "drops_events", "missing-event"),
        Flaw("duplicated", "repeats", "duplicate"),
        Flaw("split", "splits", "missing-event"),
        Flaw("reordered", "reorders", "out-of-order"),
        Flaw("revisions never decrease", "revision_falls", "wrong-revision"),
    ],
    "broadcast": [
        Flaw("No acknowledged message is lost", "loses_tail", "lost"),
        Flaw("in the end every node must have it", "stays_behind", "lost"),
        Flaw("`read` returns all integers that the node has", "invents", "invented"),
        Flaw("You must answer it", "refuses_topology", "set-up"),
    ],
    "echo": [
        Flaw("Each request gets its own payload back | Return the payload unchanged", "races", "wrong-echo"),
        Flaw("A reply must have no further fields", "extra_field", "replies"),
        Tested("an answer may be missing only in a run with a fault", "test_a_node_that_drops_an_echo_fails_unless_a_fault_struck"),
    ],
    "g-counter": [
        Flaw(_SUM, "loses_tail", "wrong-sum"),
        Flaw("in the end every node must return the sum", "stays_behind", "wrong-sum"),
        Flaw("a counter that begins at 0 | no read is ahead of the adds", "begins_at_one", "no read ahead"),
    ],
    "pn-counter": [
        Flaw(_SUM, "forgets", "wrong-sum"),
        Flaw("the sum can be negative", "unsigned", "wrong-sum"),
        Flaw("no read is ahead of the adds", "wraps", "no read ahead"),
    ],
    "g-set": [
        Rows("No acknowledged element is lost | a set of integers that only grows", "early-ack no-sync no-flush no-directory-sync"),
        Rows("every node must return all elements", "no-repair"),
        Flaw("promise that the request had no effect", "applies_refused", "failed-add"),
    ],
    "kafka": [
        Flaw("No record is lost", "loses_tail", "inconsistent-offsets"),
        Flaw("skipped | must not skip a record", "skips", "poll-skip"),
        Flaw("reordered", "reorders", "nonmonotonic-poll"),
        Flaw("returns the record's offset", "races", "inconsistent-offsets"),
        Flaw("Offsets are integers that grow", "falling_offsets", "nonmonotonic-send"),
        Flaw("from the given offset on", "ignores_offset", "nonmonotonic-poll"),
        Flaw("`commit_offsets` stores the offset | returns these offsets", "lists_the_end", "commit-ahead"),
        Tested("if no node lists the last ones at the end", "test_commits_may_lag_but_must_be_listed_at_the_end"),
    ],
    "lin-kv": [
        Rows("Each key is linearizable | behave like a single map", "follower-reads leader-reads majority-of-the-living reads-before-replay rewrite-in-place"),
        Flaw("Each key is linearizable", "loses_tail", "stale"),
        Flaw("stores `to` only if the key holds `from`", "races", "linearizable"),
        Flaw("Error 20: no such key", "zero_for_missing", "unwritten"),
        Flaw("`cas` of a missing key fails", "creates_missing", "unwritten"),
        Flaw("A refused `cas` must have no effect", "applies_refused", "unwritten"),
        Flaw("the key must not have held `from`", "stale_refusals", "wrong-refusal"),
        Rows("the key must not have held `from`", "stale-refusals cas-refuses"),
    ],
    "txn-list-append": [
        *_TRANSACTIONS,
        Flaw("a read returns the whole list", "misses_own_writes", "internal"),
    ],
    "txn-rw-register": [
        *(x._replace(quotes=f"{x.quotes} | must be strictly serializable") for x in _TRANSACTIONS),
        Flaw("return all of them", "omits_a_step", "replies"),
        Flaw("A read sees the earlier writes of its own transaction", "misses_own_writes", "internal"),
        Flaw("To abort a transaction", "applies_refused", "G1a"),
    ],
    "unique-ids": [
        Flaw("No id is given twice", "races", "duplicate"),
        Rows("not even before a restart", "no-replay"),
    ],
    "client bank": [
        Flaw("Each read has the same total | A read has the wrong total", "torn_reads", "wrong-total"),
        Flaw("Each read has the same total", "races", "wrong-total"),
        Flaw("no negative balance | if its source has too little money", "overdraws", "negative-balance"),
        Flaw("The last balances fit the transfers | no final read fits", "loses_tail", "lost"),
        Flaw("Error 22: too little money", "applies_refused", "lost"),
    ],
    "client lock": [
        Flaw("A lock has one holder | granted before its holder has sent `release`", "races", "double-grant"),
        Flaw("the end of its lease", "lease_s", "double-grant"),
        Flaw("must last for the lease, even if the connection breaks", "forgets", "double-grant"),
        Flaw("must not release the lock of another owner", "ignores_owner", "double-grant"),
        Flaw("Fencing tokens rise | a token does not rise", "old_tokens", "old-token"),
    ],
    "client queue": [
        Flaw("Each acknowledged value comes out at least once | An acknowledged value never comes out", "loses_tail", "lost"),
        Flaw("no other value does | one comes out that never went in", "invents", "unexpected"),
        Flaw("An empty queue answers with `null`", "empty_too_early", "lost"),
        Tested("must deliver a value again until it is acknowledged", "test_a_queue_is_held_to_its_declared_time_of_redelivery"),
    ],
    "setting.py": [
        Rows("The history must be linearizable against it", "forgetful"),
    ],
    "judged_setting.py": [
        Flaw("Yields each problem of the history", "forgets", "lost"),
        Rows("Yields each problem of the history", "stuck-cursor"),
    ],
    SERVER: [
        Rows("Nodes exited only when a fault forced them to | no node crashed", "undeclared-exit"),
        Rows("all nodes recovered | each server must pass a new check", "stale-lock"),
        Rows("A write succeeded after the last fault | If writes succeeded earlier and none does now", "read-only"),
        Rows("as many nodes serve after the last fault", "gives-up"),
        Rows("Each kind of operation succeeded", "cas-raises"),
        Rows("had requests on each side | needs a request at a running node on each side", "first-address"),
        Rows("took effect where clients could notice it", "data-outside"),
        Bug("No node started from damaged files", "wal-bitflip-minority", "damage is refused"),
        Bug("All nodes caught up", "churn-under-partition", "recovery"),
        Bug("all data could then be read", "region-loss-log", "last reads"),
        Bug("All nodes hold the same keys", "crash-mid-apply", "replica equality"),
        Bug("their logs match", "disk-swap", "logs on disk"),
        Bug("every `expect` came true", "one-way-leader", "steps"),
        Tested("No two nodes were seen leading the same term | No term may have two leaders", "test_terms_are_compared_only_within_a_part"),
        Tested("gets the check no split brain", "test_an_old_leader_that_goes_on_fails_the_run_with_the_story"),
        Tested("all replicas must be in sync again", "test_all_are_healthy_only_with_all_replicas_in_sync"),
        Tested("needs an acknowledged write before it", "test_a_kill_before_the_first_write_had_nothing_to_lose"),
        Tested("The final requests came to an end", "test_endless_final_requests_are_cut_off"),
    ],
}

NO_PROMISE = (
    "`topology` suggests neighbours",
    "If no final poll returns a record",
    "Each key is a string",
    "may forward a request",
    "A model that raftdeck cannot check",
    "Transactions have the same form",
    "A transaction is a list of steps",
    "Keys and values are integers",
    "writes 6 to key 1",
    "gets the workloads `lock`, `queue` and `bank`",
    "`granted` is `true`, `false`",
    "has the boolean `held`",
    "answer `ack` with error 10",
    "`acquire` must not wait long",
    "For splits of less than a second",
    "The history satisfies the workload's model",
    "cover group 0",
    "A recipe can declare such exits",
)
"""Sentences that describe a message, allow something, instruct the client, or speak of raftdeck itself."""
# fmt: on
