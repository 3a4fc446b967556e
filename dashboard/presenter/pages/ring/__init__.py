"""The ring page for Raft: the ring of nodes with their messages, and their logs beside it."""
