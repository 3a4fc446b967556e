"""`raftdeck crash-test`: cuts the power under one program, and lets the user's check judge what is left.

The program runs once, under the watcher of `node.disk`. Before each disk operation, `recording` freezes a copy of
the directory. When the program has ended, `search` builds states from these copies, as `outcomes` proposes them,
at the program's own path, and runs the check there. `cause` explains a failure, and `cuts` gives the verdict.
"""
