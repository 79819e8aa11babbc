"""Ages of a live run's checkpoints in words, from its status."""

from __future__ import annotations

from workbench.supervisor.status import RunStatus
from workbench.utils import formatting


def checkpoint_ages(status: RunStatus) -> str:
    """Return number and age of the newest checkpoint, local and mirrored; "" if the status has none of this.

    >>> local = {"number": 3, "age_s": 42.3, "saving": None, "without": ["L1"]}
    >>> checkpoint_ages({"checkpoint": local, "mirror": {"checkpoint": 2, "checkpoint_age_s": 64.0}})
    '3: 42 s old, without L1; mirrored 2: 64 s old'
    """
    local = status.get("checkpoint")
    mirror = status.get("mirror")
    if not local:
        return ""
    text = _aged(local["number"], local["age_s"])
    if local["without"]:
        names = ", ".join(local["without"]) if len(local["without"]) <= 2 else f"{len(local['without'])} learners"
        text += f", without {names}"
    if local["saving"] is not None:
        text += f", saving {local['saving']}"
    if mirror and not mirror.get("standby"):
        text += f"; mirrored {_aged(mirror.get('checkpoint'), mirror.get('checkpoint_age_s'))}"
    return text


def _aged(number: int | None, age_s: float | None) -> str:
    if number is None:
        return "none yet"
    if age_s is None:
        return str(number)
    age = f"{age_s:.0f} s" if age_s < 100 else formatting.seconds(age_s)
    return f"{number}: {age} old"
