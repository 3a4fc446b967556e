"""Reading and writing histories. `detect.read_history` reads any format, `exports` writes them."""
