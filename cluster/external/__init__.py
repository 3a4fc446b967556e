"""What surrounds other people's programs: Maelstrom's protocol, the tracer, the proxy and the packet switch."""
