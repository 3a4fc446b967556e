"""What the processes of all services share."""
