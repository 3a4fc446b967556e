"""What one node decides about one Raft group beyond the protocol. Like `node.raft`, it does no I/O.

A policy reads the core, calls its verbs, and sets the lag that it reports (`apply_ms`). The verbs are safe at any
time, so a mistake here can cost availability, but no write and no read. Start with `policy`.

* `state`: what the policy remembers
* `handover`: the table of reasons for which a leader passes its role on
* `successor`, `preference`, `disk`: when each reason holds, and which node should lead then
* `abdication`: when a leader that cannot serve lets the others try without it
* `members`: when the next step of a membership change is wise
* `readiness`, `lag`: how far behind a node is
"""
