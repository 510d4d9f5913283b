"""A user's script, which does one piece of work on one kind of executor.

    python pool_work.py WORK EXECUTOR

It prints seconds. pools.py copies it into a folder, beside the module `slow`.
"""

import hashlib
import os
import statistics
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from itertools import repeat

CORES = 2


def spin(seconds):
    end = time.perf_counter() + seconds
    while time.perf_counter() < end:
        pass
    return seconds


def negate(x):
    return -x


def after_import(x):
    import slow

    spin(0.001)
    return slow.VALUE + x


def look_up(data, x):
    return data[x]


@contextmanager
def executor_of(kind):
    if kind == "processes":
        with ProcessPoolExecutor(CORES) as executor:
            yield executor
    elif kind == "loky":
        from joblib.externals import loky

        with loky.ProcessPoolExecutor(CORES) as executor:
            yield executor
    elif kind == "dask":
        from distributed import Client

        local = {"host": "127.0.0.1", "dashboard_address": "127.0.0.1:0"}
        with Client(n_workers=CORES, threads_per_worker=1, **local) as client:
            yield client.get_executor(pure=False)
    else:
        from leoronic import Cluster

        with Cluster("bench" if kind == "named" else "") as executor:
            yield executor


def timed(work, expected):
    began = time.perf_counter()
    found = work()
    seconds = time.perf_counter() - began
    assert found == expected
    return seconds


def warm_call(kind):
    with executor_of(kind) as executor:

        def call(x):
            return timed(lambda: executor.submit(negate, x).result(), -x)

        return statistics.median([call(x) for x in range(40)][10:])


def rounds(kind):
    with executor_of(kind) as executor:

        def work():
            return [list(executor.map(after_import, range(8))) for _ in range(30)]

        return timed(work, [list(range(1, 9))] * 30)


def many_calls(kind):
    lengths = [0.001] * 10000
    with executor_of(kind) as executor:
        return timed(lambda: list(executor.map(spin, lengths)), lengths)


def shared_argument(kind):
    data = os.urandom(10_000_000)
    with executor_of(kind) as executor:
        calls = look_up, repeat(data), range(1000)
        return timed(lambda: bytes(executor.map(*calls)), data[:1000])


def double(array):
    return array * 2


def large_array(kind):
    import numpy

    arrays = (numpy.full(5_000_000, float(x)) for x in range(20))
    with executor_of(kind) as executor:

        def work():
            return [executor.submit(double, each).result()[-1] for each in arrays]

        return timed(work, [2.0 * x for x in range(20)])


def checksum(path):
    with open(path, "rb") as file:
        return hashlib.sha256(file.read()).hexdigest()


def read_files(kind):
    os.mkdir("data")
    names = [f"data/{number}" for number in range(200)]
    for name in names:
        with open(name, "wb") as file:
            file.write(os.urandom(1_000_000))
    expected = list(map(checksum, names))
    with executor_of(kind) as executor:
        return timed(lambda: list(executor.map(checksum, names)), expected)


def examine(count):
    return timed(lambda: sum(os.path.exists("slow.py") for _ in range(count)), count)


def paths(kind):
    with executor_of(kind) as executor:
        return executor.submit(examine, 1000).result()


def grid_search(kind):
    import joblib
    from sklearn.datasets import load_digits
    from sklearn.model_selection import GridSearchCV
    from sklearn.svm import SVC

    search = GridSearchCV(SVC(), {"C": [0.1, 1, 10, 100], "gamma": [1e-4, 1e-3, 1e-2]})
    digits = load_digits(return_X_y=True)

    def fit(backend):
        with joblib.parallel_config(backend, n_jobs=CORES):
            best = {"C": 1, "gamma": 1e-3}
            return timed(lambda: search.fit(*digits).best_params_, best)

    if kind == "dask":
        with executor_of(kind):
            return fit("dask")
    if kind in ("processes", "loky"):
        return fit({"processes": "multiprocessing"}.get(kind, kind))
    import leoronic.joblib

    leoronic.joblib.register()
    return fit("leoronic")


if __name__ == "__main__":
    print(globals()[sys.argv[1]](sys.argv[2]))
