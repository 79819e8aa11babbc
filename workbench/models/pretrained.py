"""Initial weights from a checkpoint: a published model in one or several safetensors files, or a run's export."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

import ml_dtypes  # noqa: F401 - registers bfloat16 with numpy, for safetensors
import numpy as np

from workbench.config import ModelConfig, RunConfig
from workbench.config.hf.hub import SETTINGS_FILES, WEIGHTS, file_of, open_safetensors, optional_file, read_json
from workbench.config.hf.pretrained import checkpoint_settings, facts_of, is_export, is_run
from workbench.config.hf.tokenizer import load_tokenizer, tokenizer_file
from workbench.errors import ConfigError
from workbench.models.hf_layout import BUFFERS, EMBEDDINGS, HEAD, PREFIXES, hf_name, is_transposed

INDEX = f"{WEIGHTS}.index.json"
DTYPES = ("F64", "F32", "F16", "BF16")
FIXED = ("kind", "layers", "width", "heads", "kv_heads", "mlp", "vocab", "tie_embeddings", "qkv_bias", "qk_norm")
"""Fields of `ModelConfig` that trained weights do not allow to change."""


def shard_files(name: str) -> list[Path]:
    """Return the safetensors files of a published model."""
    try:
        return [file_of(name, WEIGHTS)]
    except ConfigError as single_error:
        try:
            index = file_of(name, INDEX)
        except ConfigError:
            raise single_error from None
    weight_map = read_json(index).get("weight_map")
    shards = sorted({str(shard) for shard in weight_map.values()}) if isinstance(weight_map, dict) else []
    if not shards or any(Path(shard).name != shard for shard in shards):
        raise ConfigError(f"{index}: expected a weight_map from tensors to files in the same folder")
    return [file_of(name, shard) for shard in shards]


class PretrainedCheckpoint:
    """Tensors of ``model.pretrained``, read one at a time."""

    def __init__(self, config: ModelConfig) -> None:
        self.name = config.pretrained
        self.kind = config.kind
        self._is_custom = bool(config.custom)
        if is_run(self.name):
            raise ConfigError(f"{self.name} is a run; here give its export (workbench export --format safetensors)")
        self.published = not is_export(self.name)
        self.files: dict[str, Path] = {}
        for path in shard_files(self.name) if self.published else [Path(self.name)]:
            with open_safetensors(path) as file:
                keys = file.keys()
            if repeated := self.files.keys() & keys:
                raise ConfigError(f"{path}: the tensor {min(repeated)} is in {self.files[min(repeated)].name} too")
            self.files |= dict.fromkeys(keys, path)

    def key_of(self, name: str) -> str:
        """Return the checkpoint's key for one of our tensors."""
        key = hf_name(self.kind, name) if self.published else name
        for candidate in (key, key.removeprefix(PREFIXES.get(self.kind, ""))):
            if candidate in self.files:
                return candidate
        raise ConfigError(f"{self.name} lacks the tensor {key}")

    def read(self, key: str) -> np.ndarray:
        """Return a tensor with the checkpoint's axes, in float32 unless it holds a run's frozen integers."""
        with open_safetensors(self.files[key]) as file:
            dtype = file.get_slice(key).get_dtype()
            if dtype not in DTYPES and not self.published and self._is_custom:
                return np.asarray(file.get_tensor(key))
            if dtype not in DTYPES:
                raise ConfigError(f"{self.files[key]}: {key} is {dtype}; allowed: {', '.join(DTYPES)}")
            return np.asarray(file.get_tensor(key), np.float32)

    def param(self, name: str, shape: tuple[int, ...]) -> np.ndarray:
        """Return one of our tensors in float32, with our axes."""
        key = self.key_of(name)
        transposed = self.published and is_transposed(self.kind, name)
        tensor = self.read(key)
        expected = shape[::-1] if transposed else shape
        if tensor.shape != expected:
            raise ConfigError(f"{self.files[key]}: {key} has the shape {tensor.shape}; the model needs {expected}")
        return np.ascontiguousarray(tensor.T) if transposed else tensor


def pretrained_values(
    config: ModelConfig, shapes: Mapping[str, tuple[int, ...]], variables: Mapping[str, np.ndarray] | None = None
) -> dict[str, np.ndarray]:
    """Return the checkpoint's weights by name, float32; `ConfigError` if it is damaged or has other shapes.

    ``variables`` are further tensors of a custom model, with the values that they keep if the checkpoint lacks them.
    """
    checkpoint = PretrainedCheckpoint(config)
    absent = {name: value for name, value in (variables or {}).items() if name not in checkpoint.files}
    shapes = {**shapes, **{name: value.shape for name, value in (variables or {}).items()}}
    shapes = {name: shape for name, shape in shapes.items() if name not in absent}
    if not checkpoint.published:
        _check_all_used(checkpoint, shapes)
    return {name: checkpoint.param(name, shape) for name, shape in shapes.items()} | absent


def check_pretrained(run: RunConfig, names: Iterable[str]) -> None:
    """Refuse settings that contradict the checkpoint, and tensors in it beyond the model's ``names``.

    Only new runs are checked: earlier releases ignored such tensors, and their runs replay as recorded.
    """
    config = run.model
    settings = checkpoint_settings(config.pretrained)
    positions = facts_of(config.pretrained)["n_positions"] if config.kind == "gpt2" else config.seq_len
    if config.seq_len > positions and not run.data.custom:
        line = f"model.seq_len = {config.seq_len} is more than the {positions} positions of {config.pretrained}"
        raise ConfigError(line, code="conflict", key="model.seq_len")
    if config.from_scratch:
        return
    for field in ("kind",) if config.kind == "gpt2" else FIXED:
        key = f"model.{field}"
        value = getattr(config, field)
        if settings.get(key, value) != value:
            raise ConfigError(
                f"{key} = {value!r}, but the weights of {config.pretrained} have {settings[key]!r}; leave it out, or "
                "--set model.from_scratch=true",
                code="conflict",
                key=key,
            )
    if config.custom and not settings.get("model.custom"):
        raise ConfigError(f"{config.pretrained} is not a custom model; load its weights in the init of model.custom")
    _check_tokenizer(run.data.tokenizer, settings.get("data.tokenizer", ""))
    if not config.custom:
        _check_all_used(PretrainedCheckpoint(config), names)
    with suppress(ConfigError):  # into the hub's cache, so that an export has them without a network
        for file in SETTINGS_FILES:
            optional_file(config.pretrained, file)


def _check_tokenizer(name: str, original: str) -> None:
    if not name or not original or name == original:
        return
    try:
        trained_on = load_tokenizer(tokenizer_file(original)).get_vocab()
    except ConfigError:  # it has moved, which is why the user names another
        return
    if not trained_on.items() <= load_tokenizer(tokenizer_file(name)).get_vocab().items():
        line = f"data.tokenizer = {name} has other token ids than {original}, on which the weights were trained"
        raise ConfigError(line, code="conflict", key="data.tokenizer")


def _check_all_used(checkpoint: PretrainedCheckpoint, names: Iterable[str]) -> None:
    unused = checkpoint.files.keys() - {checkpoint.key_of(name) for name in names}
    if checkpoint.published:
        unused = {key for key in unused if not key.endswith(BUFFERS)}
        embedding = checkpoint.key_of(EMBEDDINGS[checkpoint.kind])
        if HEAD in unused and np.array_equal(checkpoint.read(HEAD), checkpoint.read(embedding)):
            unused.remove(HEAD)  # a tied head that was saved as a copy
    if unused:
        first = min(unused)
        more = f" and {len(unused) - 1} more" if len(unused) > 1 else ""
        raise ConfigError(f"{checkpoint.files[first]} has tensors that the model would ignore: {first}{more}")
