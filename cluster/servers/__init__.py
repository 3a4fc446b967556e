"""Real servers as nodes: their recipes, programs and ports. `cluster.gateways.servers` runs them."""
