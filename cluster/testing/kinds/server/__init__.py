"""How a test drives and checks a real server (`cluster.kinds.server`)."""
