"""The ring: where the nodes are, and which messages travel between them."""
