"""The page of the settings."""

from collections.abc import Iterator
from operator import attrgetter
from typing import Any

from docs.make.reference.markdown import MADE, listed
from workbench.cli.train import FIRST_SETTINGS
from workbench.config import RunConfig, flatten, keys
from workbench.config.keys import SETTINGS, allowed
from workbench.config.stored_keys import STORED_KEYS

LIVE = {"": "no", "policy": "at once", "merge": "from the next round on", "learner": "at each learner's next step"}
WHAT_IF = {"": "no", "exact": "exact", "schedule": "from the first difference on", "start": "from the start"}


def settings() -> Iterator[str]:
    """Settings with their declarations."""
    yield f"""# Settings

{MADE} Use a key in `--set KEY=VALUE`, in a TOML file (`--config`), or as an argument: `wb.launch(learners=8)`.
`workbench train --keys` prints the values in force and where each comes from.

## Start with these

| key | default | meaning |
|---|---|---|"""
    for key, meaning in FIRST_SETTINGS.items():
        yield f"| `{key}` | `{attrgetter(key)(RunConfig())}` | {meaning} |"
    yield """
A preset or a method may replace these defaults. Note that `rounds` counts
[merges of one fragment each](../analyse/metrics.md#rounds-and-merges), and not steps or exchanges of the whole model.

## How to read the tables

A key is also an attribute of the configuration, as in `config.inner.learning_rate`. An alias works wherever its key
does. Some settings are *stored* under an older key, which you can type too. Only files have it, such as
`config.toml` and the tape.

The column *live* says when a change takes effect during a run (`workbench control RUN set KEY=VALUE`, or `run.set`).
The column *what-if* says how `workbench what-if` evaluates a change. *Exact* means that it keeps the recorded schedule
and recomputes the training. Otherwise it simulates the protocol in virtual time, either from the first decision that
differs or from the start."""
    values = flatten(RunConfig())
    for group in ("", *keys.GROUPS):
        title = (keys.GROUPS[group].__doc__ or "").splitlines()[0].rstrip(".") if group else "Run"
        yield f"\n## {title}\n\n| key | default | allowed | meaning | live | what-if |\n|---|---|---|---|---|---|"
        yield from (_setting(key, values[key]) for key in SETTINGS if key.rpartition(".")[0] == group)


def _setting(key: str, value: Any) -> str:
    setting = SETTINGS[key]
    default = str(value).lower() if value is None or isinstance(value, bool) else str(value)
    allowed_values = allowed(key)
    if setting.acts_with:
        allowed_values += f"; acts only {_describe_condition(*setting.acts_with)}"
    cells = [
        _list_names(key),
        f"`{default}`" if default else "",
        allowed_values,
        setting.help,
        LIVE[setting.live],
        WHAT_IF[setting.what_if],
    ]
    return f"| {' | '.join(cells)} |".replace("\n", " ")


def _list_names(key: str) -> str:
    """Return the key of a setting, followed by its stored key and its aliases."""
    setting = SETTINGS[key]
    names = [f"`{key}`"]
    if key in STORED_KEYS:
        names.append(f"stored as `{STORED_KEYS[key]}`")
    if setting.aliases:
        names.append(f"alias {listed(setting.aliases)}")
    return "; ".join(names)


def _describe_condition(key: str, *values: str | None) -> str:
    """Return the condition that ``key`` has one of these values, or without values that it is set."""
    if values == ("",):
        return f"without {key}"
    if values:
        choices = " or ".join("none" if value is None else value for value in values)
        return f"with {key} = {choices}"
    if SETTINGS[key].kind in (int, float):
        return f"with {key} above 0"
    return f"with {key}"
