"""How a test drives and checks a user's program (`cluster.kinds.program`)."""
