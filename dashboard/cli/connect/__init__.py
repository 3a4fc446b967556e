"""The commands that connect other tools: endpoints, metrics and the browser."""
