"""The page of messages: the sequence diagram, and the write that it follows."""
