"""Cutting bytes into slices, as a network may."""


def slices(data, rng):
    """Yield the data in slices of random sizes."""
    while data:
        size = rng.choice([1, 2, 3, 10, 50, len(data)])
        yield data[:size]
        data = data[size:]
