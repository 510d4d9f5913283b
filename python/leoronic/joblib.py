"""A joblib backend, so that scikit-learn and others run on the cluster.

    import joblib, leoronic.joblib
    leoronic.joblib.register()
    with joblib.parallel_config("leoronic"):
        GridSearchCV(model, grid).fit(X, y)

Keywords of parallel_config that joblib does not know are options of the Cluster.
"""

from __future__ import annotations

from typing import Callable, Mapping, Sequence, Tuple, cast

import joblib  # type: ignore[import-not-found]

from .calls import BaseFuture
from .executor import Cluster

Item = Tuple[Callable[..., object], Sequence[object], Mapping[str, object]]

# Pools by their options. They outlive a Parallel call, so that workers stay warm.
_pools: dict[str, Cluster] = {}


def register() -> None:
    """Make "leoronic" the name of a joblib backend."""
    joblib.register_parallel_backend("leoronic", Backend)


class JoblibBatch:
    """Some of joblib's calls, as one call of the pool."""

    def __init__(self, items: Sequence[Item]) -> None:
        self.items = items
        first = items[0][0]
        self.__name__ = getattr(first, "__name__", type(first).__name__)

    def __call__(self) -> list[object]:
        """Make the calls. They have one core, so nested Parallel calls are serial."""
        with joblib.parallel_config(backend="sequential"):
            return [function(*args, **kwargs) for function, args, kwargs in self.items]


class Backend(
    joblib.parallel.AutoBatchingMixin,  # type: ignore[misc]
    joblib.ParallelBackendBase,  # type: ignore[misc]
):
    """Hands joblib's batches to a Cluster."""

    default_n_jobs = -1
    supports_retrieve_callback = True

    def __init__(
        self,
        nesting_level: int | None = None,
        inner_max_num_threads: int | None = None,
        **options: object,
    ) -> None:
        super().__init__(nesting_level=nesting_level)
        self._options = options
        self._futures: set[BaseFuture] = set()
        self._n_jobs: int | None = None

    def _pool(self) -> Cluster:
        options = {"max_workers": self._n_jobs, **self._options}
        key = repr(sorted(options.items()))
        if key not in _pools or _pools[key]._backlog.broken:
            _pools[key] = cast("Callable[..., Cluster]", Cluster)(**options)
        return _pools[key]

    def configure(
        self, n_jobs: int | None = 1, parallel: object = None, **_: object
    ) -> int:
        """Prepare for a Parallel call, and return how many of its calls run at once."""
        self.parallel = parallel
        self._n_jobs = n_jobs if n_jobs is not None and n_jobs > 0 else None
        return self.effective_n_jobs(n_jobs)

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """Return the number of workers: -1 means every core, -2 all but one."""
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning")
        if n_jobs is not None and n_jobs > 0:
            return n_jobs
        # With 1, joblib would run the calls in the script.
        return max(2, self._pool()._max_workers + 1 + (n_jobs or -1))

    def submit(
        self,
        func: joblib.parallel.BatchedCalls,
        callback: Callable[[BaseFuture], object],
    ) -> BaseFuture:
        """Schedule a batch."""
        try:
            future: BaseFuture = self._pool().submit(JoblibBatch(func.items))
        except Exception as problem:
            # joblib submits from callbacks, where an exception would leave it waiting.
            future = BaseFuture()
            future.set_exception(problem)
        self._futures.add(future)
        future.add_done_callback(self._futures.discard)
        future.add_done_callback(callback)
        return future

    apply_async = submit  # its name before joblib 1.5

    def retrieve_result_callback(self, future: BaseFuture) -> object:
        """Return a finished batch's results, or raise its error."""
        return future.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        """Stop the batches of this Parallel call."""
        for future in list(self._futures):
            future.cancel()

    def terminate(self) -> None:
        """End a Parallel call. The workers stay for the next one."""
        self.reset_batch_stats()
