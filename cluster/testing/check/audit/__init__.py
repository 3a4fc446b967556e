"""Explains the failure of a user's program from the journal of its run, simulated or on real processes.

What a message means is inferred from its names, so the result never decides a verdict. A step counts as a broken
rule only if every right Raft forbids it, and the messages prove it.

    causes        the end of a story: the way of a wrong value, the stall, and the rule
    relevance     which of the broken rules can lead to the failure
    trail         the way of a wrong value
    stall         what repeats while nothing advances
    inquiry       reads a journal, and passes its messages to the audit
    audit         passes each message to the checks
    elections     the checks of terms and votes
    replication   the checks of logs and commits
    members       what the messages so far prove about one node
    findings      the steps that the checks have seen
"""
