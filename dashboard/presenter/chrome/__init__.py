"""What surrounds or covers every page: the header, the footer, the help and the fault menu."""
