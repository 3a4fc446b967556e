"""The host of a real server: it runs the commands of a recipe, the proxy, and the reader of the status."""
