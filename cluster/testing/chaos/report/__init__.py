"""A judged run as text, JSON, JUnit XML and HTML. It decides no verdict."""
