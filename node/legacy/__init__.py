"""All that knows the stored formats of earlier releases; chain.py lists them."""
