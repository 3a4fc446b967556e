"""`bench dashboard`: what the screen costs, and how quickly it reacts."""
