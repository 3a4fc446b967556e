"""`bench counts`: function calls, system calls and imported modules."""
