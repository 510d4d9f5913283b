"""Users' scripts for laptop_pools.py, which copies this file to the laptop.

    python pool_programs.py PROGRAM local|cluster|named

Each prints its result, which must be the same on every kind of pool.
"""

import hashlib
import os
import shutil
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

PROGRAM, KIND = sys.argv[1:3]
FIT_S = 0.4


def new_pool(**options):
    if KIND == "local":
        return ProcessPoolExecutor(1, **options)
    from leoronic import Cluster

    return Cluster(f"run{os.getpid()}" if KIND == "named" else "", **options)


def grid_search(values):
    import joblib
    import numpy
    from sklearn.datasets import load_digits
    from sklearn.model_selection import GridSearchCV
    from sklearn.svm import SVC

    class LokyWithOneWorker(joblib.parallel.LokyBackend):
        """The laptop has one slot, but with n_jobs=1 joblib would use no worker."""

        def configure(self, *args, **options):
            count = super().configure(*args, **options)
            self._workers._max_workers = 1
            return count

    class SteadySVC(SVC):
        """As in laptop.py, the work is a processor time, whatever the host's speed."""

        def fit(self, images, digits):
            end = time.process_time() + FIT_S
            super().fit(images, digits)
            while time.process_time() < end:
                sum(range(10000))
            return self

    if KIND != "local":
        import leoronic.joblib

        leoronic.joblib.register()
    images, digits = load_digits(return_X_y=True)
    noise = numpy.random.default_rng(1).normal(0, 3, images.shape)
    grid = {"C": numpy.logspace(0, 2, values), "gamma": [2e-4, 5e-4, 1e-3]}
    search = GridSearchCV(SteadySVC(), grid, refit=False)
    backend = (
        (LokyWithOneWorker(nesting_level=0), 2) if KIND == "local" else ("leoronic", -1)
    )
    with joblib.parallel_config(backend[0], n_jobs=backend[1]):
        search.fit(images + noise, digits)
    return search.cv_results_["mean_test_score"].tolist()


def short_search():
    return grid_search(1)


def medium_search():
    return grid_search(8)


def long_search():
    return grid_search(75)


def determinant(seed):
    import numpy

    return round(
        numpy.linalg.slogdet(numpy.random.default_rng(seed).random((600, 600)))[1]
    )


def one_second():
    with new_pool() as pool:
        return list(pool.map(determinant, range(40)))


def summarise(part):
    import pandas

    table = pandas.DataFrame({"key": range(1000), "value": range(part, part + 1000)})
    table.describe().to_csv(f"out/{part}.csv")


def tables():
    """Each call writes a file, and is awaited."""
    with new_pool() as pool:
        for part in range(8):
            pool.submit(summarise, part).result()
    return sorted(path.read_text() for path in Path("out").iterdir())


def score(shift):
    import numpy

    return float(numpy.load("out/weights.npy").sum()) + shift


def rounds():
    """The script writes a file before each round of calls."""
    import numpy

    total = 0.0
    with new_pool() as pool:
        for _ in range(12):
            numpy.save("out/weights.npy", numpy.full(1000, total % 7))
            total = sum(pool.map(score, range(4)))
    return total


def draw(number):
    from matplotlib.figure import Figure

    figure = Figure()
    figure.subplots().plot(range(number + 2))
    figure.savefig(f"out/{number}.png")


def count_pixels(number):
    from matplotlib.image import imread

    return float(imread(f"out/{number}.png").sum())


def plots():
    """A second stage reads what the first has written."""
    with new_pool() as pool:
        list(pool.map(draw, range(6)))
        return list(pool.map(count_pixels, range(6)))


def bowl(x):
    return float(((x - 0.3) ** 2).sum())


def evolution():
    from scipy.optimize import differential_evolution

    options = {"seed": 1, "maxiter": 30, "updating": "deferred", "polish": False}
    with new_pool() as pool:
        found = differential_evolution(bowl, [(-1, 1)] * 3, workers=pool.map, **options)
    return list(found.x)


if __name__ == "__main__":
    shutil.rmtree("out", ignore_errors=True)
    os.mkdir("out")
    print(hashlib.sha256(repr(globals()[PROGRAM]()).encode()).hexdigest())
