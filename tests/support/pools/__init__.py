"""Scripts for the Python pool and for Snakemake, and the code that runs them."""
