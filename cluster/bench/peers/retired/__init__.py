"""How release 0.2.0 ran other products, kept for programs that import it. The benches now use recipes."""
