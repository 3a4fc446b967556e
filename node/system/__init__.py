"""The calls for processes, sockets and the machine that differ between operating systems.

The rules of `wal.common.system`, which has the calls for files and the clock, hold here too.
"""
