"""`bench scale`: what a put costs, and what follows for real hosts and for large clusters."""
