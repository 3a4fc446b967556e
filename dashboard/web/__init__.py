"""The dashboard in a browser: `server` checks each request, and starts a process for each browser tab."""
