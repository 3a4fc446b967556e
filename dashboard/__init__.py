"""What people use: the commands, the terminal dashboard, the lessons and the public Python names."""
