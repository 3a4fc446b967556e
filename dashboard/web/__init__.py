"""The dashboard in a browser: `server` guards the door, and starts a `tab` for each visitor."""
