"""The Raft algorithm without I/O: messages and times go in, a `Ready` comes out.

Start with `core`, which maps figure 2 of the Raft paper to the code.

* `state`: what a node knows
* `follower`, `candidate`, `leader`: the rules of each role
* `all_roles`, `voter`: the rules for terms and votes, which hold in every role
* `roles`: the table of roles and their transitions
* `ready`: what the caller must do
* `replication`: what the leader sends to each follower, and when
* `log_matching`: whether a follower can take an Append, and where a conflict begins
* `membership`, `quorum`: who votes, and what a majority is
* `transfer`: how a leader passes its role on
* `quiescence`: when an idle group stops sending heartbeats
* `reads`: linearizable reads

When a leader should pass its role on, or promote a learner, is decided in `node.policy`.

"§5.2" is a section of the extended Raft paper (Ongaro and Ousterhout, 2014), and "thesis §9.6" one of
Ongaro's "Consensus: Bridging Theory and Practice".
"""
