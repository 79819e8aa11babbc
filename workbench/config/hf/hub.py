"""Files of published models, on the Hugging Face hub (``hf:OWNER/NAME[@REVISION]``) or in a folder."""

import json
import re
from http import HTTPStatus
from pathlib import Path
from typing import Any

from workbench.errors import ConfigError
from workbench.utils.paths import local_path

HUB = "hf:"
CONFIG = "config.json"
TOKENIZER = "tokenizer.json"
WEIGHTS = "model.safetensors"
FILES = (CONFIG, TOKENIZER, WEIGHTS)
GENERATION_CONFIG = "generation_config.json"
TOKENIZER_CONFIG = "tokenizer_config.json"
SPECIAL_TOKENS = "special_tokens_map.json"
CHAT_TEMPLATE = "chat_template.jinja"
"""File of the chat template in transformers 5; earlier versions kept it in `TOKENIZER_CONFIG`."""
SETTINGS_FILES = (GENERATION_CONFIG, TOKENIZER_CONFIG, SPECIAL_TOKENS, CHAT_TEMPLATE)
"""Optional files of a published model, whose content an export keeps."""
JSON_BYTES_MAX = 16 << 20


def pinned(name: str, file: str = CONFIG) -> str:
    """Return ``hf:OWNER/NAME@COMMIT`` for a repository, branch or tag that has ``file``, or a path's absolute form."""
    if not name.startswith(HUB):
        return str(local_path(name, "model").expanduser().resolve())
    commit = re.search(r"/snapshots/([0-9a-f]{40})/", file_of(name, file).as_posix())
    if commit is None:
        return name
    return f"{name.partition('@')[0]}@{commit[1]}"


def file_of(name: str, file: str) -> Path:
    """Return a file of a published model; a file of the hub is downloaded at first use, then cached."""
    if not name.startswith(HUB):
        path = Path(name, file)
        if not path.is_file():
            raise ConfigError(f"{name} holds no {file}; expected a folder with {', '.join(FILES)}")
        return path
    from huggingface_hub import hf_hub_download

    repository, _, revision = name.removeprefix(HUB).partition("@")
    try:
        return Path(hf_hub_download(repository, file, revision=revision or None))
    except Exception as error:  # those of the hub's HTTP library too, which is another one in each major version
        # The first line has only the HTTP status; the reason, such as a gated repository, follows.
        reason = " ".join(str(error).split())
        raise ConfigError(f"{name}: cannot download {file}: {reason:.600}") from error


def optional_file(name: str, file: str) -> Path | None:
    """Return `file_of`, or None if the model has no such file; `ConfigError` if the hub cannot be asked."""
    if not name.startswith(HUB):
        path = Path(name, file)
        if not path.is_file():
            return None
        return path
    from huggingface_hub import try_to_load_from_cache

    try:
        return file_of(name, file)
    except ConfigError as error:
        # A mirror answers a plain 404, which the client wraps as a failed connection.
        response = getattr(getattr(error.__cause__, "__cause__", None), "response", None)
        if response is not None and response.status_code == HTTPStatus.NOT_FOUND:
            return None
        # The cache notes the hub's answer that a file does not exist, and gives None if it never had an answer.
        repository, _, revision = name.removeprefix(HUB).partition("@")
        if try_to_load_from_cache(repository, file, revision=revision or None) is None:
            raise
        return None


def read_json(path: Path) -> dict[str, Any]:
    """Return the JSON object in a model's configuration or index file."""
    try:
        if path.stat().st_size > JSON_BYTES_MAX:
            raise ValueError(f"it has more than {JSON_BYTES_MAX:,} bytes")
        content = json.loads(path.read_bytes())
    except (OSError, ValueError, RecursionError) as error:
        raise ConfigError(f"{path} cannot be read as JSON: {error}") from error
    if not isinstance(content, dict):
        raise ConfigError(f"{path} holds a {type(content).__name__}; expected a JSON object")
    return content


def open_safetensors(path: Path) -> Any:
    """Return an open safetensors file, a context manager that yields numpy arrays."""
    from safetensors import SafetensorError, safe_open

    try:
        return safe_open(path, framework="np")
    except (OSError, SafetensorError) as error:
        raise ConfigError(f"{path} cannot be read as safetensors: {error}") from error
