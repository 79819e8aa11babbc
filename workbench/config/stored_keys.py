"""The stored keys of the settings whose documented name is another one.

Runs store some settings under an older key: ``sync_interval`` is ``period`` in ``config.toml``, on tapes, in ``--json``
and among the dimensions of a sweep. `workbench.config.keys.flatten` and `ConfigError.key` use the stored keys too.

Code that has a `RunConfig` reads the documented attribute, and passes the documented name to `RunConfig.set`. Code that
has values by stored key takes the key from here, as in ``values[SYNC_INTERVAL]``. Each constant is named after the
documented name, which `workbench.config.aliases.documented_key` returns for a message.
"""

SYNC_INTERVAL = "period"
OUTER_LEARNING_RATE = "outer_rate"
CHECKPOINT_EVERY = "snapshot_every"
CHECKPOINT_EVERY_S = "snapshot_every_s"

MODEL_CUSTOM = "model.own"
MODEL_MOE_TOP_K = "model.chosen"
MODEL_SEQ_LEN = "model.context"

DATA_CUSTOM = "data.own"
DATA_IMAGE_SIZE = "data.pixels"

INNER_BATCH_SIZE = "inner.batch"
INNER_DECAY_STEPS = "inner.horizon"
INNER_GRADIENT_ACCUMULATION_STEPS = "inner.accumulation"
INNER_LEARNING_RATE = "inner.rate"
INNER_LR_SCHEDULE = "inner.schedule"
INNER_MAX_GRAD_NORM = "inner.clip"
INNER_MIN_LR_RATIO = "inner.final_fraction"
INNER_WARMUP_STEPS = "inner.warmup"

VIRTUAL_PACKET_LOSS = "virtual.loss"
