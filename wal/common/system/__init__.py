"""The calls for files and the clock that differ between operating systems. ruff bans them outside the `system` packages.

Linux uses the portable form too, unless its own call gives a guarantee or real speed. A module asks whether a
call exists, and not `sys.platform` alone, so that `tests/support/posix_only` can run the other path on Linux.
The calls of macOS follow Apple's manual pages, and have not run on a Mac.
"""
