"""Training methods: each is a file of this folder that defines ``METHOD``, and stands for several settings.

A new file is a new method. Files with a leading underscore are shared: `_base` has the `Method` type and common
settings, `_catalog` scans the folder, `_switch` changes a configuration's method, `_stored` writes it to TOML, `_infer`
recognises the method of a configuration that stores none, `_layers` decides which values of a file it replaces, and
`_following` adapts its values to the number of learners.
"""

from workbench.config.keys import METHOD
from workbench.config.length.conversions import merges_per_fragment
from workbench.config.methods._base import COORDINATION, WAIT_FOR_ALL, Fidelity, Method, SameAs
from workbench.config.methods._catalog import (
    METHODS,
    SYNONYMS,
    join_earlier,
    method_keys,
    method_name,
    resolved,
    values_for,
)
from workbench.config.methods._following import follow_learners, is_users
from workbench.config.methods._infer import method_of
from workbench.config.methods._layers import (
    SettingLayers,
    changed_by_method,
    complete_stored,
    described_settings,
    is_whole,
    layers_of,
)
from workbench.config.methods._stored import chosen_method_toml, is_stored_key, split_chosen_method
from workbench.config.methods._switch import (
    COUNTED_KEYS,
    apply_changes,
    convert_merges,
    convert_preset_rounds,
    current_method,
    user_count,
    without_method,
)
from workbench.config.methods.data_parallel import is_joint, joint_settings

__all__ = [
    "COORDINATION",
    "COUNTED_KEYS",
    "METHOD",
    "METHODS",
    "SYNONYMS",
    "WAIT_FOR_ALL",
    "Fidelity",
    "Method",
    "SameAs",
    "SettingLayers",
    "apply_changes",
    "changed_by_method",
    "chosen_method_toml",
    "complete_stored",
    "convert_merges",
    "convert_preset_rounds",
    "current_method",
    "described_settings",
    "follow_learners",
    "is_joint",
    "is_stored_key",
    "is_users",
    "is_whole",
    "join_earlier",
    "joint_settings",
    "layers_of",
    "merges_per_fragment",
    "method_keys",
    "method_name",
    "method_of",
    "resolved",
    "split_chosen_method",
    "user_count",
    "values_for",
    "without_method",
]
