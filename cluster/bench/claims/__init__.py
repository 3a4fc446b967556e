"""The claims of the source documents, their rules and their stored measurements."""
