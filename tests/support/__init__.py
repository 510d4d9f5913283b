"""What the tests share: real and simulated nodes, shells, releases and laboratories."""
