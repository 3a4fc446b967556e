"""The dense overview and its charts."""
