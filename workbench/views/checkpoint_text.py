"""Ages of a live run's checkpoints in words, from its status."""

from workbench.supervisor.status import RunStatus
from workbench.utils.formatting import seconds

NAMED_MAX = 2
"""Most learners that are named as missing from a checkpoint."""


def checkpoint_ages(status: RunStatus) -> str:
    """Return number and age of the newest checkpoint, local and mirrored; "" if the status has none of this.

    The mirror is the copy of the run in a bucket. The text also names the learners that the local checkpoint lacks, and
    the number of one that is being saved.

    >>> local = {"number": 3, "age_s": 42.3, "saving": None, "without": ["L1"]}
    >>> checkpoint_ages({"checkpoint": local, "mirror": {"checkpoint": 2, "checkpoint_age_s": 64.0}})
    '3: 42 s old, without L1; mirrored 2: 64 s old'
    """
    local = status.get("checkpoint")
    if not local:
        return ""
    text = _describe_checkpoint(local["number"], local["age_s"])

    missing_learners = local["without"]
    if len(missing_learners) > NAMED_MAX:
        text += f", without {len(missing_learners)} learners"
    elif missing_learners:
        text += f", without {', '.join(missing_learners)}"
    if local["saving"] is not None:
        text += f", saving {local['saving']}"

    mirror = status.get("mirror")
    if mirror and not mirror.get("standby"):  # a standby syncer has not taken over the run yet
        text += f"; mirrored {_describe_checkpoint(mirror.get('checkpoint'), mirror.get('checkpoint_age_s'))}"
    return text


def _describe_checkpoint(number: int | None, age_s: float | None) -> str:
    if number is None:
        return "none yet"
    if age_s is None:
        return str(number)
    if age_s < 100:
        return f"{number}: {age_s:.0f} s old"
    return f"{number}: {seconds(age_s)} old"
