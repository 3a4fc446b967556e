"""The tools that test a system: chaos runs, crash tests, the simulator, the checkers and the pytest fixture."""
