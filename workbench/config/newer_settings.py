"""Stored configurations with a revision, a key or a word that only a newer release knows."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from workbench.config.keys import SETTINGS
from workbench.config.methods import is_whole
from workbench.errors import ConfigError
from workbench.utils.stored_versions import check_known

REVISION_KEYS = ("model.numerics", "data.revision")
"""Settings that number the behaviour of a release. The top of their range is the newest known."""


@contextmanager
def naming_newer_settings(values: Mapping[str, Any], where: str = "the stored configuration") -> Iterator[None]:
    """Refuse a stored configuration with a newer revision. In the block, point out the likely cause of an unknown key.

    ``values`` are by dotted key. A configuration does not say which release wrote it, so an unknown key may also be a
    typo. `workbench.tape.newer_release` tells the two apart where the run is at hand.
    """
    if not is_whole(values):  # a user's selection
        yield
        return
    for key in REVISION_KEYS:
        check_known(where, key, values.get(key), newest=int(SETTINGS[key].high))
    try:
        yield
    except ConfigError as error:
        if error.code not in ("unknown_key", "unknown_word"):
            raise
        line = f"{error}; if a newer release wrote {where}, upgrade the workbench"
        raise ConfigError(line, code=error.code, key=error.key) from error
