"""What the comrade and the ghost share in building and connecting their parts."""
