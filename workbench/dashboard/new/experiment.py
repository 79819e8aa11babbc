"""Experiment described by the form: settings, varied settings, seeds and faults; also as a command and as Python."""

import math
import re
import shlex
from typing import Any, NamedTuple

from workbench.config import PRESETS, RunConfig, diff
from workbench.config.checkpoint_schedule import has_preset_checkpoints, preset_interval
from workbench.config.differences import starting_point
from workbench.config.given_keys import TOKENS, given_keys
from workbench.config.keys import (
    CHOICES,
    COMMAND,
    METHOD,
    SETTINGS,
    all_as_typed,
    as_typed,
    flatten,
    parse,
    split_values,
)
from workbench.config.length import BUDGET_KEYS, NO_LIMIT, RunLength
from workbench.config.methods import METHODS, method_of
from workbench.config.placeholders import takes_batch
from workbench.config.script_limits import takes_script, why_ignored
from workbench.config.script_trust import value_as_text
from workbench.dashboard.components.fields import FieldTexts, assignments, field_of, text_of, typed, without_effect
from workbench.dashboard.jobs import page_words
from workbench.errors import ConfigError
from workbench.faults.kinds import FaultPlan
from workbench.faults.scenario import build_fault_plan, format_scenario
from workbench.sweeps.planning import plan_sweep
from workbench.sweeps.training import CHAOS, axis_of, check_chaos
from workbench.utils.files import value_text
from workbench.utils.limits import FORM_SEEDS_MAX, RUNS_MAX

FIRST = (
    "learners",
    "rounds",
    "merge",
    "quorum",
    "grace",
    "grace_s",
    "inner.learning_rate",
    "outer_learning_rate",
    "model.kind",
    "model.width",
    "model.layers",
    "sync_interval",
    "fragments",
    "data.path",
    "data.tokenizer",
)
"""Settings that are always shown, in this order; the others on request."""
CUSTOM = "custom"
"""Method of settings that no named one has."""
NOTHING = "nothing"
VARY = {"vary": "sweep parameter", "and vary": "second parameter"}
"""Fields that choose a setting with several values, and their labels."""
LABELS: dict[str, dict[str, Any]] = {
    "data.path": {"label": "dataset: file or folder", "hint": "built-in text", "wide": True},
    "inner.learning_rate": {"wide": True},  # the names of the two learning rates do not fit into one column
    "outer_learning_rate": {"wide": True},
}
OPTIONS = "options of parts"
MTBF = re.compile(r"mtbi=([^,]+),kinds=kill")
"""Random faults that the form shows as a time alone: the mean time between the crashes of one learner."""
NOT_VARIED = ("seed", "preset", "data.path", "data.source")
FORM_KEYS = tuple(key for key in SETTINGS if not key.startswith("script."))
"""Settings that the form has fields for; a page never names a command."""
SEEDS_ABOUT = "number of seeds per combination"
REPLACED = "the sweep's values replace it"


class Experiment(NamedTuple):
    """Settings, varied settings, seeds and faults.

    varied: values by key; they are trained in virtual time
    faults: tables of a scenario, which every run gets
    """

    config: RunConfig
    varied: dict[str, list[Any]]
    seeds: int = 1
    faults: tuple[dict[str, Any], ...] = ()

    @property
    def is_sweep(self) -> bool:
        return bool(self.varied) or self.seeds > 1

    @property
    def runs(self) -> int:
        return self.seeds * math.prod(map(len, self.varied.values()))

    def configs(self) -> list[RunConfig]:
        """Return the configuration of each combination. Raises ConfigError: one is impossible."""
        if not self.varied:
            return [self.config]
        plan = plan_sweep(self.varied, seeds=1, **self._given)
        plan.check_cells()
        for cell in plan.cells:
            check_chaos(cell.config, cell.chaos)
        return [cell.config for cell in plan.cells]

    def ignored(self) -> dict[str, str]:
        """Return the settings that have no effect in any run, with the reasons."""
        clock = "virtual" if self.is_sweep else "real"
        first, *others = self.configs()
        reasons = without_effect(FORM_KEYS, flatten(first), clock)
        for config in others:
            still_idle = without_effect(reasons, flatten(config), clock)
            reasons = {key: reasons[key] for key in still_idle}
        return reasons

    def overridden(self, texts: FieldTexts) -> dict[str, str]:
        """Return a note for each field that shows another value than the chosen method gives its setting."""
        method = texts.get(METHOD, CUSTOM)
        values = flatten(self.config)
        notes = {}
        if typed({"rounds": texts["rounds"]})[0]["rounds"] != self.config.rounds == NO_LIMIT:
            notes["rounds"] = "the budget replaces it; type another number to keep both"
        max_grad_norm = self.config.inner.max_grad_norm
        if typed({"inner.max_grad_norm": texts["inner.max_grad_norm"]})[0]["inner.max_grad_norm"] != max_grad_norm:
            notes["inner.max_grad_norm"] = f"this optimiser's default is {max_grad_norm:g}; type a number to replace it"
        if method not in METHODS:
            return notes
        shown = typed({key: texts[key] for key in (*METHODS[method].values, "rounds", "eval_every")})[0]
        return {
            key: f"{method} sets {text_of(values[key]).partition('(')[0]}"
            for key in shown
            if str(shown[key]).partition("(")[0] != str(values[key]).partition("(")[0]
        } | notes

    def plan(self) -> FaultPlan:
        """Return the faults. Raises ConfigError: one of them is impossible in one of the runs."""
        for config in self.configs() if self.faults else ():
            build_fault_plan(self.faults, config)
        return build_fault_plan(self.faults, self.config)

    @property
    def changed(self) -> dict[str, Any]:
        """Settings that differ from the preset."""
        # A command must also say that the preset's checkpoints are off, which the description of a run passes over.
        base = starting_point(self.config).set({"checkpoint_every": preset_interval(self.config)})
        changes = diff(base, self.config)
        if self.is_sweep and has_preset_checkpoints(self.config):
            changes.pop("checkpoint_every", None)  # converted by a method; a sweep would take it as asked for
        values = {key: value for key, (_, value) in changes.items() if key != "preset"}
        given = given_keys(self.config)
        if "inner.max_grad_norm" in given:  # also the default, which a swept optimiser would change
            values["inner.max_grad_norm"] = self.config.inner.max_grad_norm
        if "until.epochs" in self.varied and TOKENS not in given:
            values.pop(TOKENS, None)  # they stand for the epochs of a stored run
        length = RunLength.of(self.config)
        if length.has_budget or self.varied.keys() & BUDGET_KEYS:
            values.pop("rounds", None)  # a budget replaces them, unless they are given beside it
            if length.rounds and (length.has_budget or "rounds" in given):
                values["rounds"] = length.rounds
        return all_as_typed(values)

    @property
    def _axes(self) -> dict[str, list[Any]]:
        """Settings of the sweep with their values, at least one."""
        axes = {key: [as_typed(key, value) for value in values] for key, values in self.varied.items()}
        return _documented(axes) or {"merge": [self.config.merge]}

    @property
    def _given(self) -> dict[str, Any]:
        """The preset, and the settings that differ from it."""
        named = {"preset": self.config.preset} if self.config.preset in PRESETS else {}
        return named | _documented({key: value for key, value in self.changed.items() if key not in self.varied})

    @property
    def sweep(self) -> str:
        lines = [f"{key} = {value_text(value)}" for key, value in self._given.items()]
        axes = (f"{key} = {value_text(values)}" for key, values in self._axes.items())
        lines += [f"seeds = {self.seeds}", "", "[sweep]", *axes]
        for table in self.faults:
            lines += ["", "[[faults]]"]
            lines += [f"{key} = {value_text(value)}" for key, value in table.items()]
        return "\n".join(lines) + "\n"

    def command(self) -> str:
        if self.is_sweep:
            trust = " --trust" if self.config.script.command else ""
            return f"cat > sweep.toml <<'END'\n{self.sweep}END\nworkbench sweep sweep.toml{trust}"
        words = ["workbench", "train"]
        words += ["--preset", self.config.preset] if self.config.preset in PRESETS else []
        for key, value in _documented(self.changed).items():
            words += [] if key == COMMAND else ["--set", f"{key}={text_of(value)}"]
        words += ["--faults", "faults.toml"] if self.faults else []
        line = (
            value_as_text([*words, "--", *self.config.script.command])
            if self.config.script.command
            else shlex.join(words)
        )
        return f"cat > faults.toml <<'END'\n{format_scenario(self.faults)}END\n{line}" if self.faults else line

    def python(self) -> str:
        given = self._given
        if COMMAND in given:
            given["script"] = list(given.pop(COMMAND))
        plain = [f"{key}={value!r}" for key, value in given.items() if "." not in key]
        dotted = {key: value for key, value in given.items() if "." in key}
        words = ", ".join([*plain, *([f"**{dotted!r}"] if dotted else [])])
        if self.faults:
            words += f", faults={list(self.faults)!r}"
        if self.is_sweep:
            return f"import workbench as wb\n\nresults = wb.sweep({self._axes!r}, seeds={self.seeds}, {words})"
        return f"import workbench as wb\n\nrun = wb.launch({words})"


def _documented(values: dict[str, Any]) -> dict[str, Any]:
    """Return values under the keys that the form shows, for code that the user copies."""
    return dict(values.items())


def form_of(base: RunConfig) -> tuple[list[dict[str, Any]], dict[str, str]]:
    """Return the fields of the form for an experiment with these settings, and their values."""
    values = flatten(base)
    texts = {key: text_of(value) for key, value in all_as_typed(values).items()}
    texts |= {
        "preset": base.preset if base.preset in PRESETS else CUSTOM,
        METHOD: method_of(values) or CUSTOM,
        "seeds": "1",
    }
    texts |= dict.fromkeys(VARY, NOTHING) | {f"values of {name}": "" for name in VARY}
    texts |= {"name": "", OPTIONS: ""}
    keys = [key for key in FORM_KEYS if not (base.script.command and why_ignored(key))]
    order = [*(key for key in FIRST if key in keys), *(key for key in keys if key not in (*FIRST, "preset"))]
    methods = [name for name in METHODS if not base.script.command or takes_script(name, takes_batch(base.script))]
    names = {CHAOS: "failure rate (MTBF)"}
    choices = [NOTHING, METHOD, CHAOS, *(key for key in keys if key not in NOT_VARIED)]
    fields: list[dict[str, Any]] = [
        {"key": "preset", "choices": [CUSTOM, *PRESETS], "about": "base configuration"},
        {"key": METHOD, "choices": [CUSTOM, *methods], "about": "applies that method's settings"},
        *(field_of(key, texts[key], folded=key not in FIRST) | LABELS.get(key, {}) for key in order),
        {"key": "name", "wide": True, "hint": "automatic", "about": "folder name for the run or sweep"},
        {"key": OPTIONS, "wide": True, "folded": True, "group": "Merge and outer optimizer", "hint": "merge.trim=0.1"},
        {"key": "seeds", "label": "seeds", "hint": f"1 to {FORM_SEEDS_MAX}", "about": SEEDS_ABOUT},
    ]
    of_values = {
        "label": "values",
        "wide": True,
        "hint": "rda, mean; MTBF: none, 60s, 15s",
        "about": "separated by commas",
    }
    for name, label in VARY.items():
        about = "the setting to sweep over"
        fields.append(
            {
                "key": name,
                "choices": choices,
                "names": names,
                "label": label,
                "first": True,
                "wide": True,
                "about": about,
            }
        )
        fields.append({"key": f"values of {name}", **of_values})
    return fields, texts


def with_shown(fields: list[dict[str, Any]], shown: dict[str, str]) -> list[dict[str, Any]]:
    """Return the fields with all folded but those of ``shown``, which gives their order and their labels."""
    by_key = {field["key"]: field for field in fields}
    first = [
        by_key[key] | {"label": label, "folded": False, "wide": key not in ("learners", "rounds", "seeds")}
        for key, label in shown.items()
    ]
    folded = {"folded": True, "first": False, "wide": False}
    return [*first, *({"group": "Experiment"} | field | folded for field in fields if field["key"] not in shown)]


def find_unused_fields(texts: FieldTexts, base: RunConfig, experiment: Experiment | None) -> dict[str, str]:
    """Return the fields whose values have no effect, with the reasons.

    Parameters
    ----------
    texts, base
        As for `read`.
    experiment : Experiment or None
        What they describe. A form with an error has none, and is judged by its texts: the field that mends the error
        may be one that the last choice has made effective.
    """
    swept = [texts[name] for name in VARY if texts[name] != NOTHING]
    if experiment is not None:
        reasons = experiment.ignored()
    else:
        typed_values, _problems = typed(_find_edits(texts, form_of(base)[1]))
        clock = "virtual" if swept or texts["seeds"] != "1" else "real"
        independent_keys = [key for key in FORM_KEYS if set(SETTINGS[key].acts_with[:1]).isdisjoint(swept)]
        reasons = without_effect(independent_keys, flatten(base) | typed_values, clock)

    replaced = {key: REPLACED for key in swept if key in FORM_KEYS}
    orphans = {f"values of {name}": f"no effect without a {VARY[name]}" for name in VARY if texts[name] == NOTHING}
    return replaced | orphans | reasons


def _find_edits(texts: FieldTexts, initial: FieldTexts) -> dict[str, str]:
    """Return the texts of the settings that differ from the ``initial`` ones."""
    return {key: text for key, text in texts.items() if key in FORM_KEYS and key != "preset" and text != initial[key]}


def read(texts: FieldTexts, base: RunConfig) -> tuple[Experiment | None, dict[str, str]]:
    """Return the experiment that a form describes, or the errors by field."""
    now = form_of(base)[1]
    changed = _find_edits(texts, now)
    values, problems = typed(changed)
    if texts.get(METHOD, CUSTOM) not in (CUSTOM, now[METHOD]):
        values[METHOD] = texts[METHOD]
    try:
        values |= typed(assignments(texts.get(OPTIONS, "")))[0]
    except ConfigError as error:
        problems[OPTIONS] = str(error)
    if values.get("data.path") == "":
        values["data.source"] = "stdlib"
    seeds = texts.get("seeds", "1")
    varied = _varied(texts, problems)
    if not seeds.isdecimal() or len(seeds) > 9 or not 1 <= int(seeds) <= FORM_SEEDS_MAX:
        problems["seeds"] = f"allowed: 1 to {FORM_SEEDS_MAX}"
    elif (runs := int(seeds) * math.prod(map(len, varied.values()))) > RUNS_MAX:
        problems["seeds"] = f"{runs:,} runs; allowed: up to {RUNS_MAX:,}"
    if problems:
        return None, problems
    try:
        experiment = Experiment(base.set(values), varied, int(seeds))
    except ConfigError as error:
        suspect = OPTIONS if texts.get(OPTIONS) else next(iter(changed), "preset")
        return None, {error.key if error.key in texts else suspect: page_words(str(error))}
    try:
        configs = experiment.configs()
    except ConfigError as error:
        swept = [name for name in VARY if texts.get(name, NOTHING) != NOTHING]
        return None, {f"values of {swept[-1]}": page_words(str(error))}
    if experiment.is_sweep and any(RunLength.of(config).is_endless for config in configs):
        return None, {"rounds": "the runs of a sweep need a budget; give a number of merges, or until.tokens"}
    return experiment, {}


def _varied(texts: FieldTexts, problems: dict[str, str]) -> dict[str, list[Any]]:
    varied: dict[str, list[Any]] = {}
    for name in VARY:
        key = texts.get(name, NOTHING)
        field = f"values of {name}"
        if key in varied:
            problems[name] = "this is already the first parameter"
        elif key != NOTHING:
            try:
                varied[key] = _values(key, texts.get(field, ""))
            except ConfigError as error:
                problems[field] = str(error)
    return varied


def _chaos_spec(word: str) -> str:
    """Return the value of ``--chaos`` for ``none``, for a whole specification, or for a mean time between kills."""
    if word.lower() == "none":
        return ""
    return word if "=" in word else f"mtbi={word},kinds=kill"


def _values(key: str, text: str) -> list[Any]:
    """Return the values of a sweep parameter; semicolons separate values that have commas."""
    if len(words := split_values(text)) < 2:
        examples = {**CHOICES, METHOD: METHODS, CHAOS: ("none", "60s", "15s")}.get(key, ())
        raise ConfigError(f"two values or more, separated by commas{': ' if examples else ''}{', '.join(examples)}")
    if key == CHAOS:
        words = [_chaos_spec(word) for word in words]
    values = words if key in (METHOD, CHAOS) else [parse(key, word) for word in words]
    axis_of(key, values)
    return values


def values_text(key: str, values: list[Any]) -> str:
    """Return the values of a sweep parameter as they are typed.

    >>> values_text("chaos", _values("chaos", "none, 60s"))
    'none, 60s'
    """
    words = [text_of(as_typed(key, value)) for value in values]
    if key == CHAOS:
        words = [short[1] if (short := MTBF.fullmatch(word)) else word or "none" for word in words]
    return ("; " if any("," in word for word in words) else ", ").join(words)
