"""Public names of frozen surfaces that were removed on purpose. `CHANGELOG.md` has the replacement of each."""

from copy import deepcopy

PATHS = (
    *(("names", "workbench", name, "snapshot") for name in ("export", "load_weights", "resume", "sample")),
    ("names", "Run", "snapshot"),
    ("names", "tape.wb", "untold"),
    ("names", "tape.wb", "yardstick"),
    ("returned", "compare(…)", "yardsticks"),
    ("verbs", "explore"),
    ("verbs", "snapshot"),
    *(("verbs", verb, "--snapshot") for verb in ("export", "resume", "sample")),
    ("inspect", "json", "incidents", "unread_data"),
)
"""Keys that lead to each name in a surface, or in a frozen release."""

RENAMED = {"participation": "attendance", "per_learner": "attendance_per_learner", "staleness_steps": "local_steps"}
"""False names of keys and variables in released answers, each with the name that its value has now."""

CHANGED_DEFAULTS = {"inner.stage_split": "own"}
"""Settings whose default was changed on purpose, with the present one."""

DEPENDENT_DEFAULTS = tuple(("verbs", "simulate", flag, "default") for flag in ("--days", "--seeds"))
"""Keys that lead to defaults which the parser no longer has, since they depend on another flag."""


def drop_removed(surface):
    """Return a copy of a frozen surface without `PATHS` and `DEPENDENT_DEFAULTS`, and with `CHANGED_DEFAULTS`."""
    kept = deepcopy(surface)
    for defaults in (kept.get("settings", {}), *kept.get("presets", {}).values()):
        defaults |= {key: value for key, value in CHANGED_DEFAULTS.items() if key in defaults}
    for *keys, name in (*PATHS, *DEPENDENT_DEFAULTS):
        members = kept
        for key in keys:
            members = members.get(key, {})
        members.pop(name, None)
    return kept
