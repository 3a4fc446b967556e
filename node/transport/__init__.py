"""How a node talks: messages to peers, requests of clients, questions of the supervisor."""
