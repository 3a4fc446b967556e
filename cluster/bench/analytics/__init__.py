"""`bench analytics`: SQL over logs, beside §§7 and 8 of the DLog document."""
