"""`raftdeck check`: is what the clients were told possible in a correct cluster?

Start with `judge`: its table JUDGES lists every `--model` and the function that checks it.

* A new data type needs a module in `data_types` (or a `Model` in `linearizable/models`) and a line
  in JUDGES.
* `history` defines what a history is: events, and the operations that are built from them.
* `formats` reads histories (JSON, EDN, log text) and writes them for other checkers.
* `linearizable` checks registers, counters and texts. `data_types` checks sets, queues, banks,
  transactions, and the workloads of a user's own nodes.
* `anomalies` builds a finding that names the operations of a failure, with their times.
* `report` explains and draws those failures, for `--html` and for the report of a run.
* `fsck` checks the logs on the disks of a cluster.
* `exactly_once` and `replicas` check what a test collects; no command uses them.
* Every check returns a frozen `Finding`: pass, fail or unknown, with evidence. The exit code of
  `raftdeck check` comes from `Verdict.exit_code`.

docs/reference/histories.md says what each check proves, and what it cannot prove.
"""
