"""Members of exported classes that only raftdeck itself needs, although they have no underscore.

The reference leaves them out, so they are no part of the public interface, and their types need not
be exported. "__init__" means that users get the object from a method, and do not construct it.
"""

from typing import Final

INTERNAL: Final[dict[str, str]] = {
    "Admin": "map session transactions groups deadline catalog add settled checkpoint",
    "AppendHandle": "__init__ wake_waiter records again is_atomic size remaining synced",
    "BulkResult": "__init__",
    "ClientFuture": "__init__ complete disown subject deadline node mode",
    "ClusterFrame": "brokers kind names with_events slimmed encode decode",
    "ClusterSpec": "kind names node_config shared_settings require_local check",
    "CommandError": "encode decode",
    "Deck": "pool",
    "FaultBoard": "emulated emulate armed bites bit_ns has_lied before after room tightest take refuses_files skips_sync freed release",
    "Finding": "anomalies doubt changed doubted with_facts culprits at_s step counts is_repeated open_outcomes fault"
    " directory operations availability latencies_ms stable_latencies_ms",
    "FrameStream": "__init__",
    "GroupConsumer": "progress note_commit",
    "GroupLog": "__init__ checkpoint begin agrees_with by_base elsewhere copied copy take place place_copies",
    "GuestClient": "__init__",
    "IndexedValues": "__init__ __iter__",
    "Judgement": "counterexample plus each",
    "Listed": "__init__ sizes keys",
    "LocalCluster": "__init__",
    "Log": "__init__ append_entries insist withdraw group has_segment disown",
    "LogSpec": "candidates placement replicas",
    "LostLogError": "args",
    "NodeProgram": "kind server shared_module home encode decode",
    "OldNodeVerbs": "kill stop start restart pause resume",
    "OpenOptions": "make_driver make_group remedy",
    "Operation": "opcode flags key_len expect_len body",
    "OsFilesystem": "calls",
    "PendingAppend": "__init__",
    "Placement": "pick",
    "Producer": "writer",
    "Receipt": "parts errors",
    "Recovered": "__init__ bookmark",
    "RunResult": "evidence history cause coverage",
    "Stage": "count_from_now play play_step system evidence now newest_write tell look_s compare",
    "Store": "scope",
    "Verbs": "__init__ __call__",
    "Wal": "__init__",
    "_Wrapper": "__init__ sync",
}
"""By class, with its subclasses."""
