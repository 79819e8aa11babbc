"""The paper's studies by name, with the user's model, data or script in place of the small built-in ones."""

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from workbench.config.aliases import known_key, with_known_keys
from workbench.config.data_paths import join_paths
from workbench.config.keys import COMMAND, SETTINGS, convert
from workbench.config.placeholders import AS_TEXT, BATCH_SCALE, STEPS, placeholder_keys
from workbench.config.typed_numbers import unquoted_numbers
from workbench.config.typed_settings import NAMED_BY, SCRIPT, TYPED, find_group_key
from workbench.errors import ConfigError
from workbench.sweeps.conditions import LENGTH_KEYS, TIME, TOKENS_PER_PARAMETER
from workbench.sweeps.paper.corpus import corpus_folder
from workbench.sweeps.spec import OPTIONS, SweepSpec, read_sweep, spec_of
from workbench.utils.files import dotted

PREFIX = "paper/"
FOLDER = Path(__file__).parent
STUDIES = tuple(
    PREFIX + name for name in ("failures", "parity", "merge-rules", "codecs", "grace", "scavenging", "staleness")
)
TRAINER = ("model.", "inner.", "eval_")
"""Beginnings of the settings that belong to the built-in model of the studies."""
CUSTOM_TRAINER = ("preset", "model.custom", "model.pretrained", SCRIPT, COMMAND)
CUSTOM_DATA = ("data.path", "data.source", "data.custom", "data.tokenizer")
BETA1 = "inner.beta1"
TUNED = ("inner.learning_rate", "outer_learning_rate", "outer_momentum", BETA1)
"""Settings that arms differ in only because each was tuned."""
OF_BASELINES = ("learners", "method", "pace")
"""Settings that an arm keeps beside the user's: they make it a baseline."""


def is_study(source: Any) -> bool:
    """Return whether the first argument of a sweep names a study, known or not, and no file."""
    if not isinstance(source, str | os.PathLike) or os.path.isfile(source):
        return False
    return not Path(source).suffix and (str(source).startswith(PREFIX) or len(Path(source).parts) == 1)


def study_spec(name: str) -> SweepSpec:
    """Return a study as its file and the shared one describe it. Raises ConfigError: there is none of that name."""
    if name not in STUDIES:
        raise ConfigError(
            f"there is no file or study {name!r:.80}; allowed: a TOML file, {', '.join(STUDIES)}", code="unknown_word"
        )
    shared = spec_of(FOLDER / "_shared.toml")
    own = read_sweep(FOLDER / f"{name.removeprefix(PREFIX)}.toml")
    study = own._replace(
        fixed=shared.fixed | own.fixed,
        conditions={**shared.conditions, **own.conditions},
        **{key: getattr(shared, key) for key in OPTIONS if getattr(own, key) is None},
    )
    return _with_settings(study, lambda settings: {key: _located(value, FOLDER) for key, value in settings.items()})


def adapt_study(study: SweepSpec, settings: Mapping[str, Any], conditions: Mapping[str, Any]) -> SweepSpec:
    """Return a study with the user's settings and conditions, without those of its own that they replace.

    Raises ConfigError: they would undo what the study compares.
    """
    given = _by_key(settings)
    command = convert(COMMAND, given.get(SCRIPT) or given.get(COMMAND) or ())
    placeholders = placeholder_keys(command)
    has_own_length = bool(command) and (STEPS not in placeholders or STEPS in given)
    has_own_rate = bool(command) and (BATCH_SCALE not in placeholders or given.get(BATCH_SCALE) == AS_TEXT)
    has_trainer = any(given.get(key) for key in CUSTOM_TRAINER) or given.get("model.kind") == "vit"
    has_data = any(key in given for key in CUSTOM_DATA)
    _refuse_conflicts(study, given, conditions)

    def is_kept(key: str) -> bool:
        is_replaced = (has_trainer and key.startswith(TRAINER)) or (has_data and key == "model.vocab")
        is_replaced |= key == BETA1 and "inner.optimizer" in given
        return not is_replaced and (key not in given or key in OF_BASELINES)

    study = _with_settings(study, lambda own: {key: value for key, value in own.items() if is_kept(key)})
    # Later revisions read these shards alike, and would only set new runs apart from the stored ones.
    corpus = {} if has_trainer or has_data else {"data.path": str(corpus_folder()), "data.revision": 2}
    own_conditions = dict(study.conditions)
    has_given_length = any(key in given for key in LENGTH_KEYS) or bool(conditions.get(TOKENS_PER_PARAMETER))
    # A script's schedule is made for the length of its own loop.
    if has_given_length or (has_own_length and own_conditions.get("budget") != TIME):
        del own_conditions["total_steps"]
    untuned = {"inner.learning_rate"} if has_own_rate else set()
    untuned |= given.keys() & {BETA1}
    return study._replace(
        fixed=study.fixed | corpus | given,
        conditions={**own_conditions, **conditions},
        tune=[key for key in study.tune if known_key(key, SETTINGS) not in untuned],
    )


def _with_settings(study: SweepSpec, change: Callable[[Mapping[str, Any]], dict[str, Any]]) -> SweepSpec:
    """Return a study in which a function has changed the settings of all runs, and those of each arm."""
    arms = {name: arm._replace(settings=change(arm.settings)) for name, arm in study.arms.items()}
    return study._replace(fixed=change(study.fixed), arms=arms)


def _by_key(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return settings by dotted key, with paths that hold in any working folder; this executes no file."""
    given = with_known_keys(dotted(settings), TYPED)
    for group in NAMED_BY.keys() & given.keys():
        value = given.pop(group)
        given[find_group_key(group, value)] = str(value) if isinstance(value, Path) else value
    if given.get("data.path"):
        given["data.path"] = join_paths(given["data.path"])
    if SCRIPT in given:
        given["script.cwd"] = os.path.abspath(given.get("script.cwd", ""))
    return {key: _located(value, Path.cwd()) for key, value in given.items()}


def _located(value: Any, folder: Path) -> Any:
    """Return ``FILE.py:NAME`` with the absolute path of a file in a folder, and any other value as it is."""
    return str(folder / value) if isinstance(value, str) and value.rpartition(":")[0].endswith(".py") else value


def _refuse_conflicts(study: SweepSpec, given: Mapping[str, Any], conditions: Mapping[str, Any]) -> None:
    for name, arm in study.arms.items():
        for key in (*given, *conditions):
            if key in (*arm.settings, *arm.conditions) and key not in (*TUNED, *OF_BASELINES):
                raise ConfigError(
                    f"{key} is what this study compares: its arm {name!r} sets it",
                    code="conflict",
                    key=key,
                )
    learners = study.fixed["learners"]
    if unquoted_numbers(given.get("learners", learners)) == learners:
        return
    if "virtual.slow" in study.fixed and "virtual.slow" not in given:
        raise ConfigError(
            f"this study slows half of its {learners} learners; with other learners, also give virtual.slow",
            code="conflict",
            key="learners",
        )
    if counted := [name for name, arm in study.arms.items() if arm.settings.get("learners", 1) > 1]:
        raise ConfigError(
            f"the arm {counted[0]!r} is defined against {learners} learners; for others, give arms of your own",
            code="conflict",
            key="learners",
        )
