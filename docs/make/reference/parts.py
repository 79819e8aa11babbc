"""The page of the built-in parts."""

import importlib
from collections.abc import Iterator

from docs.make.reference.markdown import MADE, sentence
from workbench.config.keys import SETTINGS
from workbench.config.registry import PACKAGE, members, min_contributions

SLOTS = {
    "merge": "Merge rules",
    "weights": "Weights",
    "correct": "Corrections",
    "outer": "Outer optimisers",
    "codec": "Codecs",
    "topology": "Topologies",
    "trigger": "Triggers",
    "work": "Work policies",
}
"""Settings whose members have a page, with their titles."""


def parts() -> Iterator[str]:
    """Members of the slots, with their options."""
    yield f"""# Built-in parts

{MADE} [Custom parts](../extend/extending.md) go into the same settings.

Set a part's option like any other setting, as in `--set merge=trimmed_mean --set merge.trim=0.1`. All parts except
topologies, triggers and work policies can be changed during a run."""
    for key, title in SLOTS.items():
        more = " minimum quorum |" if key == "merge" else ""
        yield f"\n## {title}: `{key}`\n\n| | | options |{more}\n|---|---|---|{'---|' if more else ''}"
        for name, options in members(SETTINGS[key].slot).items():
            listed = ", ".join(f"`{option}` = {value}" for option, value in options.items())
            least = f" {min_contributions(name)} |" if more else ""
            yield f"| `{name}` | {_about(SETTINGS[key].slot, name)} | {listed} |{least}"


def _about(slot: str, name: str) -> str:
    """Return the first paragraph about a member: that of its file, or of its function where all share a file."""
    module = importlib.import_module(f"{PACKAGE}.{slot}")
    own = (
        getattr(module, name)
        if not hasattr(module, "__path__")
        else importlib.import_module(f"{PACKAGE}.{slot}.{name}")
    )
    text = sentence(own).removeprefix("Return ")
    return text[0].upper() + text[1:]
