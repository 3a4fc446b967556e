"""Disk faults and power cuts for a program that knows nothing of raftdeck (docs/reference/crash-tests.md).

    disk = Disk(directory, side, board)         # cluster.external.tracer.disk; `side` is on the same file system, and outside
    server = disk.start(["etcd"], cwd=...)      # a `subprocess.Popen`; any number of commands, at any time
    disk.board.set(DiskFault("slow", ...))      # a `FaultBoard`, as on our own nodes
    disk.figures()                              # syncs, their times, bytes written, bytes not synced
    lost = disk.cut(seed)                       # kills all; without a seed, all that was not synced is lost
    disk.close()                                # kills all; what was not synced can still be lost
    cut(directory, side, seed)                  # cluster.external.tracer.pending: the same from any process, after the end
    forget(side)                                # everything has reached the disk; removes `side`

A hook sees each operation before it runs, and can build crash states on a copy:

    def hook(operation):                        # no other disk operation runs meanwhile
        pending = disk.pending()                # `.changes`: what may not have reached the disk
        outcome = pending.complete(Outcome(dropped=frozenset({7})))     # or `lose_all()`, `draw(seed)`
        pending.copy(outcome, destination)
        pending.needs_strict(outcome)
        frozen = pending.freeze(elsewhere)      # can `copy` at any later time
    disk.hook = hook

After any doubt about what was synced, a cut raises `DoubtError`. `support.refusal` says why a system cannot do this.

A seccomp filter (`calls`, `launch`) stops the program before each write, sync and change of a name. A separate
process, the `tracer`, reads the call (`operations`), and notes in a journal how to undo it (`recorder`,
`journal`). A sync discards notes. A cut chooses among the rest (`outcomes`), and applies them (`undo`). So a change
that the tracer misses survives, as it may on a real disk. Only a missed sync could blame a correct program.
Stores into mapped files make no call; in the mode "mapped", `mappings` finds them by comparison.
Data that the program keeps elsewhere survives too, and `outside` finds it.
"""
