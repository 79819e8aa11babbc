"""The one check of a stored format, revision or release against the newest that this release knows."""

from pathlib import Path

import msgspec

from workbench.errors import NewerRelease


class _Versioned(msgspec.Struct):
    format: int


def check_known(where: str | Path, quantity: str, stored: object, newest: int) -> None:
    """Raise `NewerRelease` if a stored number is above the newest that this release knows.

    Parameters
    ----------
    where : str or path
        The file or run that holds the number.
    quantity : str
        What the number counts, such as ``"format"`` or ``"rule revision"``.
    stored : object
        The number, or its digits. Anything else passes, since it is damage, which the file's reader reports.
    newest : int
        The newest number that this release reads.

    Examples
    --------
    >>> check_known("swept.json", "format", 3, newest=2)
    Traceback (most recent call last):
    ...
    workbench.errors.NewerRelease: swept.json has format 3, newer than 2, the newest known here; upgrade the workbench
    """
    if isinstance(stored, str) and stored.isdecimal() and len(stored) < 10:  # the metadata of safetensors is text
        stored = int(stored)
    if isinstance(stored, int) and stored > newest:
        raise NewerRelease.of(where, quantity, stored, newest)


def check_json_format(where: str | Path, content: bytes, newest: int) -> None:
    """Apply `check_known` to the ``format`` of a JSON object.

    Call it before decoding the rest. A newer format may have other fields, and would then pass for a damaged file.
    """
    try:
        stored = msgspec.json.decode(content, type=_Versioned).format
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return
    check_known(where, "format", stored, newest)
