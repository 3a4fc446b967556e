"""Infers Raft from the messages of an unknown program. No I/O.

The results aim faults, fill the node table and explain failures. They never decide a verdict.

    messages   what one message means in Raft
    roles      the role, the term and the log of each node, from its messages
    dialect    which messages of a whole run are certain enough for the audit
"""
