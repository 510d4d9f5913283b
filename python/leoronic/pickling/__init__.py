"""What a call carries to a node: its code, its globals and the state of its process."""
