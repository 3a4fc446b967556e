"""What several pages draw: tables, bars, the nodes, their logs, and the events."""
