"""Finding out which of the caller's programs and variables a command needs."""
