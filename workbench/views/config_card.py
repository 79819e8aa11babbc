"""The notebook card of a configuration: what differs from its preset, and all settings folded by group."""

from collections.abc import Iterator, Mapping

from workbench.config import RunConfig
from workbench.config.differences import find_preset
from workbench.config.idle_settings import idle_in
from workbench.config.keys import GROUPS, METHOD, SETTINGS
from workbench.config.summary import format_values, list_changed_keys
from workbench.utils.formatting import plural
from workbench.views import markup


def config_card(config: RunConfig) -> str:
    """Return the card of a configuration, with notes on any settings that have no effect."""
    base = find_preset(config)
    values = format_values(config)
    base_values = format_values(base)

    rows = [
        (key, _render_value(values[key]), _render_value(base_values[key]), _render_meaning(key))
        for key in list_changed_keys(base, config)
    ]
    if rows:
        changes = markup.table(("changed", "value", base.preset or "default", "meaning"), rows)
    else:
        changes = markup.note("No setting is changed.")
    # The run may use real or virtual time, so a setting is noted only if it has no effect in both.
    notes = [markup.note(note) for note in idle_in(config, "real") if note in idle_in(config, "virtual")]
    return markup.card(base.preset or "defaults", "configuration", [changes, *notes, *_render_groups(values)])


def _render_groups(values: Mapping[str, str]) -> Iterator[str]:
    """Yield a folded section with all settings of each group, beginning with those that are in no group."""
    for group in ("", *GROUPS):
        keys = [key for key in SETTINGS if key.rpartition(".")[0] == group]
        rows = [(key, _render_value(values[key]), _render_meaning(key)) for key in keys]
        table = markup.table(("setting", "value", "meaning"), rows)
        yield markup.details(f"{group or 'run'} ({plural(len(keys), 'setting')})", table)


def _render_value(text: str) -> str:
    # MathJax skips a code element, so two dollar signs in a path stay text.
    style = "display:block;max-width:36ch;width:max-content;overflow-wrap:anywhere;background:none;padding:0"
    return markup.html(t'<code style="{style}">{text}</code>')


def _render_meaning(key: str) -> str:
    """Return the help text of a setting, in faint letters."""
    meaning = "training method, which sets several settings" if key == METHOD else SETTINGS[key].help
    return markup.html(t'<span style="{markup.FAINT}">{meaning}</span>')
