"""`ask`, under the name by which scripts import it and stored pickles refer to it."""

from .shared.control import ask

__all__ = ["ask"]
