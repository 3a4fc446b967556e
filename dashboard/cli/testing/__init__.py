"""The commands that run scenarios, simulations and loads, and check histories."""
