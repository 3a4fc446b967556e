"""Real servers as nodes: their recipes, programs and ports. `cluster.kinds.server.host` runs them."""
