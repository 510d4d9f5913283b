"""What a node is told when it starts: its settings, its cookie and its directory."""
