"""What every part needs: errors and exit codes, argument checks, text, files and HTML."""
