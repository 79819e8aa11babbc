"""Files of a real run besides journal and tape."""

from pathlib import Path
from typing import Any

import msgspec

from workbench.config import RunConfig, registry
from workbench.config.script_trust import trust_command
from workbench.errors import ConfigError
from workbench.faults.kinds import NO_FAULTS, FaultPlan
from workbench.tape.newer_release import read_config_file
from workbench.tape.run_folder import RunFolder
from workbench.utils.files import write_private
from workbench.utils.run_layout import read_run_file
from workbench.utils.stored_versions import check_json_format

CONTROL_FILE = "control.json"
PLAN_FILE = "plan.json"


class ControlAddress(msgspec.Struct, frozen=True):
    """Address of a run's supervisor: socket, token, its process, and its host."""

    socket: str
    token: str
    pid: int
    runtime: str
    host: str = ""


def save(path: Path, value: Any) -> None:
    """Write a file of a run in JSON (0600)."""
    write_private(path, msgspec.json.encode(value))


def stored[Kind](path: Path, kind: type[Kind], newest_format: int | None = None) -> Kind | None:
    """Return the content of such a file, None if there is none; `ConfigError` if it is damaged or too new."""
    try:
        content = read_run_file(path)
        if newest_format is not None:
            check_json_format(path, content, newest_format)
        return msgspec.json.decode(content, type=kind)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        raise ConfigError(f"{path} cannot be read: {error}") from error


def read_plan(run: Path) -> FaultPlan:
    """Return the faults that are planned for a run; their times count from the start of training."""
    return stored(run / PLAN_FILE, FaultPlan) or NO_FAULTS


def read_config(run: Path) -> RunConfig:
    """Return the configuration of a run; this neither executes nor trusts its code."""
    folder = RunFolder(run)
    try:
        return read_config_file(folder)
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigError(f"cannot read the configuration {folder.config}: {error}") from error


def trust_run(run: Path) -> None:
    """Let this process execute a run's custom parts and script.

    Only for the processes of that run: whoever launched or resumed it has admitted its code.
    """
    try:
        registry.trust(registry.stored(run))
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigError(f"cannot read the custom parts in {run / registry.FOLDER}: {error}") from error
    trust_command(read_config(run).script)


def read_newest_digest(folder: RunFolder) -> str:
    """Return the xxh3-64 [hex] of the newest version of all fragments, in their order, of a run that is over."""
    from workbench.algorithms.digest import digest_of_weights
    from workbench.algorithms.fragment_slots import VERSION, read_slots
    from workbench.tape.journal.file import read_header
    from workbench.tape.local_slots import working_folder
    from workbench.tape.run_files import fragmentation_of_header

    fragmentation = fragmentation_of_header(read_header(folder.journal), read_config(folder.path).fragments)
    fragments = read_slots(working_folder(folder).slots, fragmentation.sizes)
    return digest_of_weights(slots.theta[int(slots.header[:, VERSION].argmax())] for slots in fragments)
