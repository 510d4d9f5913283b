"""The runs of a range take turns on a simulated machine, as sandbox.py has them do."""


class Turns:
    """One range on one process."""

    def __init__(self, process, key, late_s):
        self.process, self.key, self.executor = process, key, process.node.executor
        self.waiting, self.held = [], []  # Start effects, and ends
        self.current, self.is_open, self.is_announced = None, True, False
        process.world.after(0, self._next)
        process.world.after(late_s, self.close)

    def add(self, effect):
        if self.is_open:
            self.waiting.append(effect)
        else:
            self._tell(self.executor.on_unstarted, effect.run)

    def _tell(self, *call):
        self.process.world.after(0, self.process.tell, *call)

    def has(self, run):
        return run == self.current or any(each.run == run for each in self.waiting)

    def _next(self):
        process = self.process
        if not process.is_alive():
            return
        if process.is_paused or process.host.is_asleep:
            process.world.after(0.1, self._next)
            return
        if self.is_open and self.waiting and process.frozen_at is None:
            effect = self.waiting.pop(0)
            self.current = effect.run
            process.begin_run(effect, self)
        else:
            self.close()
            del process.ranges[self.key]

    def on_end(self, report, is_good):
        """Take the call that reports the current run's end."""
        self.current = None
        self.held.append(report)
        self.is_open &= is_good
        self._next()

    def close(self):
        process, self.is_open = self.process, False
        if not process.is_alive():
            return
        if self.current and not self.is_announced:
            self.is_announced = True
            self._tell(self.executor.on_started, self.current, process.host.wall())
        for report in self.held:
            self._tell(*report)
        for effect in self.waiting:
            self._tell(self.executor.on_unstarted, effect.run)
        self.held, self.waiting = [], []
