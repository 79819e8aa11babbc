"""The names of flags, fields, headers and variables whose value is a key."""

import functools
import os
import re

NAME_LENGTH_MAX = 80
"""Characters at the end of a name that are looked at."""

_WORD = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+")
_ANYWHERE = re.compile(
    r"(?:passw(?:or)?d|passphrase|secret|credential|(?:api|access|auth|private|secret|wandb) ?key"
    r"|(?:api|access|auth|hf|hub) ?token)s?\b"
)
_AT_END = re.compile(
    r"\b(?:key|token|pwd?|auth|authorization|bearer|cookie|creds|jwt|signature)$"
    r"|^(?:pass|sig)$|\b(?:admin|db|ftp|mysql|pg|proxy|redis|smtp|ssh|user) ?pass$"
    r"|\b(?:gh|github|gitlab|hf) pat$|\bwandb api$"
)
_IN_VARIABLE = re.compile(r"(?:^|_)(?:KEY|TOKEN|AUTH)_")
_PATH_OR_NUMBER = re.compile(r"/.*|[\d_.e]*")
_ORDINARY = re.compile(
    r"^no "
    r"|\b(?:dir|env|file|len|length|name|path|size|stdin|type|var)$"
    r"|\b(?:bos|class|cls|end|eod|eos|eot|first|image|last|mask|max|min|n|new|next|num|pad|padding|per|sep|special"
    r"|start|stop|unk|initializer|middle|placeholder|prefix|suffix|total"
    r"|blank|drop|instruction|lang|noise|think|vision) token$"
    r"|\b(?:answer|cache|column|content|d|data|dataset|dict|group|image|input|json|jsonl|label|loss|metric|model"
    r"|output|primary|prng|prompt|public|random|response|rng|sort|source|split|state|target|text"
    r"|attn|caption|chosen|ckpt|completion|dropout|eval|feature|fn|mask|messages|monitor|params|question|rejected"
    r"|reward|seed|train|val|cond|dir|n|src|stage|tgt) key$"
)


def names_key(name: str) -> bool:
    """Return whether a name says that its value is a key.

    >>> [names_key(name) for name in ("--hf-token", "wandb.apiKey", "--max-tokens", "eos_token", "--password-file")]
    [True, True, False, False, False]
    """
    return _names_key(name[-NAME_LENGTH_MAX:])


def may_name_dict_key(name: str) -> bool:
    """Return whether a name may as well mean the key of a dict, as ``layer_key`` does and ``api_key`` does not."""
    words = _split_words(name[-NAME_LENGTH_MAX:])
    return words.endswith("key") and not _ANYWHERE.search(words)


def find_variable_keys() -> dict[str, str]:
    """Return the keys in this process's environment, by the names of their variables."""
    keys = {}
    for name in os.environ:
        is_certain = names_key(name) and name != "PWD"
        if is_certain or _IN_VARIABLE.search(name):  # GH_TOKEN_RO, but also TOKEN_BUDGET
            value = os.environ.get(name, "")
            if is_certain or not _PATH_OR_NUMBER.fullmatch(value):
                keys[name] = value
    return keys


@functools.lru_cache(maxsize=4096)
def _names_key(name: str) -> bool:
    words = _split_words(name)
    return bool(_ANYWHERE.search(words) or _AT_END.search(words)) and not _ORDINARY.search(words)


def _split_words(name: str) -> str:
    return " ".join(_WORD.findall(name)).lower()
