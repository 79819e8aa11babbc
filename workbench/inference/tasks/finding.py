"""The tasks that a user names: those of lm-eval, and YAML files. Nothing here runs a task's code or reads its data."""

import difflib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import yaml
from lm_eval.api.registry import metric_registry
from lm_eval.tasks import TaskManager
from lm_eval.tasks._index import Entry, Kind, TaskIndex
from lm_eval.tasks._yaml_loader import load_yaml

from workbench.errors import ConfigError
from workbench.inference.tasks.shipped import SHIPPED, list_shipped_names, read_shipped_entry

YAML_SUFFIXES = (".yaml", ".yml")
PLAIN_TAGS = frozenset(filter(None, yaml.SafeLoader.yaml_constructors))
"""YAML's tags for data. Any other, such as ``!function``, imports a module when the file is loaded."""


class FoundTask(NamedTuple):
    """A task, a group or a tag.

    name: its name in ``manager``, which can load it and its members
    is_local: whether it comes from the user's file
    """

    name: str
    manager: TaskManager
    is_local: bool


def find_task(name: str, trust: bool) -> FoundTask:
    """Return the task with this name or in this YAML file.

    The members of a group in a file are looked up in that file's folder, and then among lm-eval's.

    Raises
    ------
    ConfigError
        It is unknown, its file is no task, or it has code of its own and no ``trust``.
    """
    manager = TaskManager(include_defaults=False)
    index = manager.task_index
    is_local = name.endswith(YAML_SUFFIXES)
    if is_local:
        entry = _read_entry(Path(name).expanduser())
        if entry.kind == Kind.GROUP:
            index.update(TaskIndex.build([entry.yaml_path.parent]))
        index[entry.name] = entry
    elif name in list_shipped_names():
        entry = read_shipped_entry(name)
        index[name] = entry
    else:
        similar = difflib.get_close_matches(name, list_shipped_names(), n=3)
        guess = f"did you mean {', '.join(similar)}? " if similar else ""
        line = f"the task {name!r} is unknown; {guess}allowed: a task's YAML file, or a name from lm-eval ls tasks"
        raise ConfigError(line, code="unknown_task", key=name)

    for member in _index_members(entry, index):
        if not trust and (code := _find_code(member)):
            line = f"the task {member.name} runs code of its own: {code}; if you trust it, add --trust (trust=True)"
            raise ConfigError(line, code="untrusted", key=name)
    return FoundTask(name=entry.name, manager=manager, is_local=is_local)


def _read_entry(path: Path) -> Entry:
    """Return the task or the group in a file; `ConfigError` if it has none."""
    if not path.is_file():
        raise ConfigError(f"the task file {path} does not exist", code="unknown_task", key=str(path))
    index: dict[str, Entry] = {}
    try:
        TaskIndex.process_cfg(load_yaml(path, resolve_func=False), path.resolve(), index)
    except (OSError, TypeError, ValueError, yaml.YAMLError) as error:
        reason = " ".join(str(error).split())
        raise ConfigError(f"{path} is no task of lm-eval: {reason}", code="bad_task", key=str(path)) from error
    return next(iter(index.values()))  # its tags follow


def _index_members(entry: Entry, index: dict[str, Entry], parents: tuple[str, ...] = ()) -> Iterator[Entry]:
    """Yield an entry and all that it consists of, and add those of lm-eval among them to ``index``."""
    if entry.name in parents:
        raise ConfigError(f"the group {entry.name} contains itself", code="bad_task", key=entry.name)
    yield entry
    if entry.kind == Kind.TAG:
        members = [(name, False) for name in sorted(entry.tags)]
    elif entry.kind == Kind.GROUP:
        members = list(_list_members(entry.cfg))
    else:
        return
    for name, may_be_inline in members:
        if name not in index and name in list_shipped_names():
            index[name] = read_shipped_entry(name)
        if name in index:
            yield from _index_members(index[name], index, (*parents, entry.name))
        elif not may_be_inline:
            line = f"the task {name!r} of the group {entry.name} is unknown"
            raise ConfigError(line, code="unknown_task", key=name)


def _list_members(group: Mapping[str, Any]) -> Iterator[tuple[str, bool]]:
    """Yield the name of each member of a group, and whether it has settings there, which may define all of it."""
    members = group.get("task")
    for member in members if isinstance(members, list) else ():
        if not isinstance(member, dict):
            yield str(member), False
        elif "group" in member:
            yield str(member["group"]), True
            yield from _list_members(member)
        else:
            yield str(member.get("task")), True


def _find_code(entry: Entry) -> str | None:
    """Return in words which code an entry would run, beyond lm-eval's own; None if there is none."""
    if entry.yaml_path is None:  # a tag
        return None
    if any(table.get("unsafe_code", False) is not False for table in _walk_tables(entry.cfg)):
        return "it is marked unsafe_code, and executes the model's answers"
    for path in _list_local_files(entry.yaml_path):
        if tags := _list_tags(path) - PLAIN_TAGS:
            return f"{path} has {min(tags)}"
        for table in _walk_tables(load_yaml(path, resolve_func=False, recursive=False)):
            if code := _find_code_in_settings(table):
                return f"{path} has {code}"
    return None


def _find_code_in_settings(table: Mapping[str, Any]) -> str | None:
    """Return a setting that makes lm-eval or a library load code, although it is plain data."""
    metric = table.get("metric")
    if metric is not None and (table.get("hf_evaluate") or str(metric) not in metric_registry):
        return f"the metric {metric}, for which the library evaluate would run a script"
    if table.get("dataset_path") == "pandas":
        return "dataset_path: pandas, which unpickles its files"
    if table.get("use_prompt"):
        return "use_prompt, whose templates come from elsewhere"
    return None


def _list_local_files(path: Path) -> Iterator[Path]:
    """Yield a task's file and all that it includes, except for those of lm-eval."""
    path = path.resolve()
    if path.is_relative_to(SHIPPED):
        return
    yield path
    included = load_yaml(path, resolve_func=False, recursive=False).get("include", [])
    for name in included if isinstance(included, list) else [included]:
        yield from _list_local_files((path.parent / name).expanduser())


def _list_tags(path: Path) -> set[str]:
    """Return the tags that are written in a YAML file, without constructing any value."""
    events = yaml.parse(path.read_bytes(), Loader=yaml.SafeLoader)
    return {tag for event in events if (tag := getattr(event, "tag", None))}


def _walk_tables(value: Any) -> Iterator[Mapping[str, Any]]:
    """Yield all mappings in nested data."""
    if isinstance(value, dict):
        yield value
        value = list(value.values())
    if isinstance(value, list):
        for element in value:
            yield from _walk_tables(element)
