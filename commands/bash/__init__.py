"""Reading a bash command line: its words, placeholders and paths. Pure."""
