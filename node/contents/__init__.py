"""Files as data: contents by digest, manifests, and rules for names and modes."""
