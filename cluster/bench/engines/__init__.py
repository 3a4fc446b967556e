"""`raftdeck bench engines`: the tables of the write-amplification paper, measured."""
