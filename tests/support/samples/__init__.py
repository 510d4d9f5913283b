"""Sample data, and command lines with known results."""
