"""Hands what calls log to the script's handlers, as if its workers had been forked.

Importing logging takes a worker's time, so it does that only if the script has set a
level or added a handler.
"""

from __future__ import annotations

import logging
import pickle
import sys
from collections import deque
from typing import Iterable, Sequence

from .. import modules
from ..messages import PROTOCOL, LoggerState

PLAIN = (str, int, float, bool, type(None))


def loggers() -> list[LoggerState]:
    """In the script: describe the loggers that differ from new ones."""
    found = []
    for name, logger in [("", logging.root), *logging.root.manager.loggerDict.items()]:
        if not isinstance(logger, logging.Logger):
            continue
        # A library adds its own handlers on the node as well.
        is_library = modules.top_level(name) in sys.modules and not modules.is_own(name)
        handlers = [h for h in logger.handlers if type(h) is not logging.NullHandler]
        is_handled = bool(handlers) and not is_library
        if is_handled or logger.level != (logging.NOTSET if name else logging.WARNING):
            found.append(LoggerState(name, logger.level, logger.propagate, is_handled))
    return found


def show(records: Iterable[bytes]) -> None:
    """In the script: give records to the handlers for which they were caught."""
    for data in records:
        name, fields = pickle.loads(data)
        record = logging.makeLogRecord(fields)
        for handler in logging.getLogger(name).handlers:
            if record.levelno >= handler.level:
                handler.handle(record)


class Forwarder(logging.Handler):
    """On a node: stands for the script's handlers of one logger."""

    def __init__(self, logger: str, records: deque[bytes]) -> None:
        super().__init__()
        self._logger = logger
        self._records = records

    def emit(self, record: logging.LogRecord) -> None:
        """Keep a record, with its objects turned into text."""
        try:
            self.format(record)  # This sets exc_text.
            fields = {
                name: value if type(value) in PLAIN else str(value)
                for name, value in vars(record).items()
            }
            fields.update(msg=record.getMessage(), args=None, exc_info=None)
            self._records.append(pickle.dumps((self._logger, fields), PROTOCOL))
        except Exception:
            self.handleError(record)


def imitate(states: Sequence[LoggerState], records: deque[bytes]) -> None:
    """On a node: set the script's levels, and collect records for its handlers."""
    for state in states:
        logger = logging.getLogger(state.name)
        logger.setLevel(state.level)
        logger.propagate = state.propagates
        if state.is_handled and not logger.handlers:  # An import may have added them.
            logger.addHandler(Forwarder(state.name, records))
