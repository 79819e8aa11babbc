"""A short list for Tab, on an object that has more public names than a newcomer needs."""

from abc import ABCMeta
from collections.abc import Iterable
from typing import ClassVar


class _ShortListingType(ABCMeta):
    """Without jedi, IPython completes from the ``dir`` of an object's class too."""

    _UNLISTED: frozenset[str]

    def __dir__(cls) -> list[str]:
        return _leave_out(super().__dir__(), cls._UNLISTED)


class ShortListing(metaclass=_ShortListingType):
    """Base of a class whose ``dir``, and so Tab, leaves out the names in ``_UNLISTED``. They keep working."""

    _UNLISTED: ClassVar[frozenset[str]] = frozenset()

    def __dir__(self) -> list[str]:
        return _leave_out(super().__dir__(), self._UNLISTED)


def _leave_out(names: Iterable[str], unlisted: frozenset[str]) -> list[str]:
    return [name for name in names if name not in unlisted]


def list_all_names(owner: type) -> list[str]:
    """Return the names of a class that have no leading underscore, whether Tab offers them or not."""
    return sorted(name for name in type.__dir__(owner) if not name.startswith("_"))
