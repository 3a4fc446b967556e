"""`raftdeck crash-test`: tries disk faults at every operation of one program, and judges the files that are left.

`run` shares the time among the faults. For a full disk and for errors, `errors` lets `trials` run the program once
for each operation, `judge` asks the user's check or the `rule`, and `blame` explains a failure
with the files that `suspects` finds.

For power cuts, the program runs once, under the tracer (`cluster.external.tracer`). Before each disk operation, `recording`
freezes a copy of the directory. Then `search` builds states from these copies, as `outcomes` proposes them,
at the program's own path, and runs the check there. `cause` explains a failure, and `cuts` reports it.
`aftermath` does the same with the runs that went on after a full disk or an error.

Each of these phases yields its observations, and `verdict.combine` turns them into the findings of the test.
"""
