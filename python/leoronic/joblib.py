"""A joblib backend, so that scikit-learn and others run on the cluster.

    import joblib, leoronic.joblib
    leoronic.joblib.register()
    with joblib.parallel_config("leoronic"):
        GridSearchCV(model, grid).fit(X, y)

Keywords of parallel_config that joblib does not know are options of the Cluster.
"""

from __future__ import annotations

import os
import sys
from typing import Callable, Mapping, Sequence, Tuple, cast

import joblib  # type: ignore[import-not-found]

from .calls import BaseFuture
from .executor import Cluster
from .messages import digest_of
from .pickling import library_changes, logs, pickler, process_state
from .pickling.fingerprints import GlobalsFingerprinter
from .pickling.mapped_arrays import Change, MappedArrays
from .pickling.reachable import Reachable
from .pickling.uses import Uses

Item = Tuple[Callable[..., object], Sequence[object], Mapping[str, object]]
POOLS_MAX = 4  # that are kept; each holds its initargs
IDLE_S = 300.0  # Then workers end, as loky's do: the user has no pool to shut down.

# Pools outlive a Parallel call, so that workers stay warm. Least recently used first.
_pools: dict[str, Cluster] = {}


def register() -> None:
    """Make "leoronic" the name of a joblib backend."""
    joblib.register_parallel_backend("leoronic", Backend)


def _pool_for(options: Mapping[str, object]) -> Cluster:
    """Return a pool whose workers are set up as those of a new one would be."""
    process = (
        os.getpid(),  # A forked child lacks the threads of its parent's pools.
        sys.getrecursionlimit(),
        process_state.assigned_variables(),
        process_state.warning_filters(),
        logs.loggers(),
    )
    values = *sorted(options.items()), *library_changes.all_settings(is_spawning=True)
    key = digest_of(repr(process), *map(_fingerprint, values))
    pool = _pools.pop(key, None)
    if pool is None or pool._backlog.broken:
        # The workers of loky, joblib's own backend, inherit nothing either.
        pool = cast("Callable[..., Cluster]", Cluster)(
            **{"mp_context": "spawn", **options}
        )
        pool._session.idle_s = IDLE_S
    _pools[key] = pool
    for old in list(_pools)[:-POOLS_MAX]:
        _pools.pop(old, None)  # Its workers end with it.
    return pool


def _fingerprint(value: object) -> str:
    """Return a digest of a value, and of the code and globals that it can reach."""
    uses = Uses()
    try:
        data = pickler.pack(GlobalsFingerprinter, value, uses, ())
        has_code = uses.code or uses.classes or uses.modules
        return digest_of(data, Reachable(uses, (), set()).version if has_code else "")
    except Exception:
        return os.urandom(16).hex()  # A new pool reports why it can't be sent.


class JoblibBatch(MappedArrays):
    """Some of joblib's calls, as one call of the pool."""

    def __init__(self, items: Sequence[Item]) -> None:
        self.items = items
        first = items[0][0]
        self.__name__ = getattr(first, "__name__", type(first).__name__)

    def __call__(self) -> list[object]:
        """Make the calls. They have one core, so nested Parallel calls are serial.

        Their values are followed by what they wrote to memory-mapped arguments.
        """
        register()  # A nested loop may ask for it by name.
        contents = self.prepare()
        with joblib.parallel_config(backend="sequential", nesting_level=1):
            values = [call(*args, **kwargs) for call, args, kwargs in self.items]
        return [*values, *self.changes_since(contents)]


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
        self._futures: dict[BaseFuture, JoblibBatch] = {}
        self._loop_options = options
        self._loop_pool: Cluster | None = None
        self._whole_pool: Cluster | None = None  # only for counting cores

    def _cluster(self) -> Cluster:
        pool = self._loop_pool or _pool_for(self._loop_options)
        self._loop_pool = pool
        return pool

    def configure(
        self, n_jobs: int | None = 1, parallel: object = None, **given: object
    ) -> int:
        """Prepare for a Parallel call, and return how many of its calls run at once."""
        self.parallel = parallel
        limit = n_jobs if n_jobs is not None and n_jobs > 0 else None
        own = {key: given[key] for key in given.keys() & {"initializer", "initargs"}}
        self._loop_options = {"max_workers": limit, **self._options, **own}
        return self.effective_n_jobs(n_jobs)

    def start_call(self) -> None:
        """Begin a loop, for which the script may have changed its settings."""
        self._loop_pool = None

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """Return the number of workers: -1 means every core, -2 all but one."""
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning")
        if n_jobs is not None and n_jobs > 0:
            return n_jobs
        if self._whole_pool is None:
            self._whole_pool = cast("Callable[..., Cluster]", Cluster)(**self._options)
        # With 1, joblib would run the calls in the script.
        return max(2, self._whole_pool._max_workers + 1 + (n_jobs or -1))

    def submit(
        self,
        func: joblib.parallel.BatchedCalls,
        callback: Callable[[BaseFuture], object],
    ) -> BaseFuture:
        """Schedule a batch."""
        batch = JoblibBatch(func.items)
        try:
            future: BaseFuture = self._cluster().submit(batch)
        except Exception as problem:
            # joblib submits from callbacks, where an exception would leave it waiting.
            future = BaseFuture()
            future.set_exception(problem)
        self._futures[future] = batch
        future.add_done_callback(callback)
        future.add_done_callback(self._futures.pop)
        return future

    apply_async = submit  # its name before joblib 1.5

    def retrieve_result_callback(self, future: BaseFuture) -> object:
        """Return a finished batch's results, or raise its error."""
        batch = self._futures[future]
        results = cast("list[object]", future.result())
        batch.apply(cast("list[Change]", results[len(batch.items) :]))
        return results[: len(batch.items)]

    def abort_everything(self, ensure_ready: bool = True) -> None:
        """Stop the batches of this Parallel call."""
        for future in list(self._futures):
            future.cancel()

    def terminate(self) -> None:
        """End a Parallel call. The workers stay for the next one."""
        self.reset_batch_stats()
