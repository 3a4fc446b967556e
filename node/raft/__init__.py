"""The Raft algorithm without I/O: messages and times go in, a `Ready` comes out.

Start with `core` (all roles) and `ready` (what the caller must do).

* `roles`: the table of roles and their transitions
* `leader`: what the leader sends to each follower, and when
* `follower`: how a follower checks new entries against its log
* `election`: timeouts, and who may get a vote
* `quiescence`: when an idle group stops sending heartbeats
* `reads`: linearizable reads
"""
