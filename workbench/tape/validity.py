"""The one rule for stored results and warm workers: they are valid while every input that they recorded is the same.

`changed_inputs` lists the inputs.
"""

import functools
import hashlib
import os
import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from pathlib import Path

import xxhash

from workbench.datasets.cache import cached_until_changed
from workbench.errors import ConfigError
from workbench.host.libraries import library_versions
from workbench.utils.environ import caller_environment

type Inputs = Mapping[str, str]
"""The inputs of a result: texts by the names below, and digests of files and folders by absolute path."""
VARIABLE_PREFIX = "$"
"""Start of the input for an environment variable, before its name. Its value is a `variable_digest`."""
CONFIG = "settings"
DATA = "data"
DEVICES = "devices"
ARITHMETIC = "workbench"
CWD = "cwd"
"""The working folder in which custom parts found their files. It is no input itself."""
REVISION = 1
"""Rises when a correction changes values. It stands for our code in results that were published or record no inputs."""
UNKNOWN = "unknown"
"""Value of an input that was not recorded, or that changed while it was in use. It is never valid."""

PACKAGE = Path(__file__).parents[1]
PRESENTATION = ("cli", "dashboard", "views", "examples")
"""Folders that change no result."""
LARGE_FILE_BYTES = 1 << 24
"""Size from which a file's digest is kept in the user's cache."""
NAMED_MAX = 3
_LONG_STRING = r'"""(?:[^"\\]++|\\.|"(?!""))*+"""'
_STRING = "|".join([_LONG_STRING, _LONG_STRING.replace('"', "'"), r'"(?:[^"\\]|\\.)*+"', r"'(?:[^'\\]|\\.)*+'"])
_COMMENT = re.compile(rf"({_STRING})|#[^\n]*", re.DOTALL)
_DOCSTRING = re.compile(rf"([(\[{{,]\s*r?{_LONG_STRING}|{_STRING})|\n *r?{_LONG_STRING}(?= *\n)", re.DOTALL)


def changed_inputs(digests: Mapping[str, str], asked: Mapping[str, str] = {}) -> list[str]:
    """Return the names of the inputs of a result that have changed; it is valid if there is none.

    Parameters
    ----------
    digests : mapping
        The digest of each input by its name, as the result recorded them; `workbench.study_inputs` returns such a
        mapping. This function finds today's digests of files, variables, libraries and the workbench's code itself.
    asked : mapping
        Today's values of further inputs, such as settings and devices. Any other input is not compared.

    Returns
    -------
    list of str
        The keys of ``digests`` whose value is another today, or was not known when the result was made.

    Notes
    -----
    One rule holds for the runs of a sweep, the pairs of an effect, the answers that pages show, and waiting workers.
    Each records its inputs, and is valid while all of them are the same:

    - its settings, seed, faults and conditions; for an effect, the run and the question;
    - a custom part or a script, and the modules of yours that it imports;
    - the corpus; a file that a setting or a script's command names; each file or folder listing that your code reads;
    - each environment variable that your code reads, set or not, as ``$NAME``; only a digest of its value is stored;
    - the kind of its devices, and for a script their number for each copy; on Ray, only whether they are CPUs, GPUs or
      TPUs;
    - the workbench's code without comments, docstrings, commands, pages and figures;
    - the versions of JAX, Flax, Optax, NumPy and Numba; for a script also its PyTorch, transformers, accelerate and
      Lightning.

    Files count by their content, so each is read once in full. An effect needs the corpus of its run, and refuses
    another.

    An outdated result is trained again when you ask for it, and is kept. Its folder gets a file ``outdated.txt``, or
    the name ``outdated-…`` if the new result takes its place. Until then, pages and ``pairs=0`` show it with the caveat
    ``outdated``; the devices of the machine that only shows it do not matter. If an input changes during training, so
    that results would mix, the call ends with an error that names it. ``wb.open_runs`` warns if you give it runs of
    sweeps with different inputs.

    A notebook that holds a TPU trains in its own process, where an edited module may not have been reloaded. Its
    results count as outdated until you restart the kernel.
    """
    present = {**(software() if ARITHMETIC in digests.keys() - asked.keys() else {}), **asked}
    present |= {path: _present_digest(path, digests) for path in digests if os.path.isabs(path)}
    if variables := [name for name in digests if name.startswith(VARIABLE_PREFIX)]:
        environment = caller_environment()
        present |= {name: variable_digest(name.removeprefix(VARIABLE_PREFIX), environment) for name in variables}
    return [name for name, value in digests.items() if value == UNKNOWN or value != present.get(name, value)]


def _present_digest(path: str, digests: Inputs) -> str:
    """Return the digest of a recorded path, or of its edited twin if the working folder is a copy of the project."""
    digest = content_digest(path)
    if digest == digests[path] and CWD in digests and Path(digests[CWD]) in Path(path).parents:
        return content_digest(os.path.relpath(path, digests[CWD])) or digest
    return digest


def mixed_inputs(results: Iterable[Inputs]) -> list[str]:
    """Return the names of the inputs in which results differ. Data and devices may follow from their settings."""
    values = defaultdict(set)
    for inputs in results:
        for name, value in {ARITHMETIC: UNKNOWN, **inputs}.items():
            scope = inputs.get(CONFIG) if name in (CONFIG, DATA, DEVICES) else None
            values[name, scope].add(value)
    return list(dict.fromkeys(name for (name, _), distinct in values.items() if len(distinct) > 1 and name != CWD))


def refuse_mixed(results: Iterable[Inputs]) -> None:
    """Raise `ConfigError` if the results that one answer would rest on have different inputs."""
    if names := mixed_inputs(results):
        line = f"{inputs_text(names)} changed during training, and results of different inputs are never mixed"
        raise ConfigError(f"{line}; ask again to train the outdated ones anew", code="conflict")


def outdated_text(names: Iterable[str]) -> str:
    return f"this result is outdated, since {inputs_text(names)} may have changed; ask again to train it anew"


def inputs_text(names: Iterable[str]) -> str:
    """Name some inputs, without their folders, which a shared page must not reveal."""
    words = list(dict.fromkeys(map(os.path.basename, names)))
    more = f" and {len(words) - NAMED_MAX} more" if len(words) > NAMED_MAX else ""
    return ", ".join(words[:NAMED_MAX]) + more


def software() -> dict[str, str]:
    """Return the inputs that all results have: our code as it is on disk, and the `library_versions`."""
    paths = source_files()
    code = cached_until_changed(paths, ["code", paths], lambda: _code_digest(tuple(paths), tuple(map(_stamp, paths))))
    return {ARITHMETIC: code, **library_versions()}


def source_files() -> list[str]:
    """Return the paths of the modules that may decide a result."""
    layers = [folder for folder in PACKAGE.iterdir() if folder.is_dir() and folder.name not in PRESENTATION]
    nested = (path for folder in (*layers, PACKAGE.parent / "workbench_loop") for path in folder.rglob("[!.]*.py"))
    return sorted(map(str, [*PACKAGE.glob("[!.]*.py"), *nested]))


def without_remarks(source: str) -> str:
    """Return a module without its comments, docstrings and empty lines. Parsing all of ours would take seconds."""
    code = _DOCSTRING.sub(r"\1", _COMMENT.sub(r"\1", f"\n{source}\n"))
    return "\n".join(filter(None, map(str.rstrip, code.split("\n"))))


@functools.lru_cache(maxsize=1)  # for a user whose cache cannot be written
def _code_digest(paths: tuple[str, ...], stamps: tuple[tuple[int, ...], ...]) -> str:
    sources = (without_remarks(Path(path).read_text(encoding="utf-8")) for path in paths)
    return xxhash.xxh3_64_hexdigest("\0".join(sources).encode())


def variable_digest(name: str, environment: Mapping[str, str]) -> str:
    """Return the digest of a variable's value, or of its absence. It may be a secret, so the hash is cryptographic."""
    return hashlib.sha256(ascii((name, environment.get(name))).encode()).hexdigest()[:16]


def content_digest(path: str) -> str:
    """Return the digest of a file's content or of the names in a folder; empty for anything else."""
    try:
        if os.path.isdir(path):
            names = sorted(set(os.listdir(os.fsencode(path))) - {b"__pycache__"})
            return xxhash.xxh3_64_hexdigest(b"/".join(names))
        return _file_digest(path, _stamp(path)) if os.path.isfile(path) else ""
    except OSError:
        return ""


def _stamp(path: str) -> tuple[int, ...]:
    stat = os.stat(path)
    return stat.st_ino, stat.st_size, stat.st_ctime_ns


@functools.lru_cache(maxsize=1 << 16)
def _file_digest(path: str, stamp: tuple[int, ...]) -> str:
    def compute() -> str:
        state = xxhash.xxh3_64()
        with open(path, "rb") as file:
            while block := file.read(1 << 20):
                state.update(block)
        return state.hexdigest()

    is_large = os.path.getsize(path) >= LARGE_FILE_BYTES
    return str(cached_until_changed([path], ["content", path], compute)) if is_large else compute()
