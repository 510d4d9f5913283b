"""Cutting bytes into slices, as a network may."""


def slices(data, dice):
    while data:
        size = dice.choice([1, 2, 3, 10, 50, len(data)])
        yield data[:size]
        data = data[size:]
