"""Verbs ``replay`` and ``audit``: a run recomputed from its tape."""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from workbench.cli import options, output
from workbench.errors import ConfigError
from workbench.utils.files import typed
from workbench.utils.progress import reporting

if TYPE_CHECKING:
    from xarray import DataTree

    from workbench.replay.exact import ReplayReport
    from workbench.replay.machines import MachinesReport
    from workbench.tape.journal.hash_chain import ChainReport

WRONG_SHOWN = 20


def add_replay(parser: options.Parser) -> None:
    upto = "stop after this merge (from 0; -1 is the last); the protocol's decisions are not checked"
    parser.shared("run or URL")
    parser.flag("--out FILE", "write the weights to a new .npz file", Path)
    parser.flag("--upto MERGE", upto, int)
    parser.flag(
        "--from MERGE", "compare only what came after this merge; start at the nearest checkpoint", int, dest="since"
    )
    parser.flag("--workers N", "number of processes (default: 1); the result does not depend on it", int, 1)
    parser.flag("--weights-only", "recompute only the weights, not the protocol's decisions")
    parser.flag("--head SHA256", "check the journal against the head of its hash chain, as printed by inspect")
    parser.flag("--force", "replace an existing file")
    parser.shared("--data", "--trust")


def run_replay(arguments: argparse.Namespace) -> int:
    """Recompute a run from its tape, and compare every hash and every record.

    The exit code is 0 if all bits are equal. Otherwise it is 1, and the first event
    that differs is named. It is also 1 if the journal's hash chain does not match
    the head that the tape stores, or the one given with --head.

    Bits may differ on another machine or with other library versions. The command
    then names the reasons, and compares losses and norms with a tolerance of 1e-6.

    --upto MERGE stops after a merge, and --out writes the weights at that point.
    --from MERGE starts at the nearest checkpoint before that merge, and compares
    what follows the merge.
    """
    if arguments.workers < 1:
        raise ConfigError(f"--workers {arguments.workers}: expected 1 or more processes")
    if arguments.head is not None and not re.fullmatch(r"[0-9a-fA-F]{64}", arguments.head):
        raise ConfigError(f"--head {arguments.head!r:.80}: expected the 64 hex digits that workbench inspect prints")
    if arguments.out is None:
        return _replay(arguments, None)

    from workbench.exporters.api import AtomicOutput

    out = arguments.out
    if out.suffix not in ("", ".npz"):
        raise ConfigError(f"--out {out}: an .npz archive is written; type --out {typed(out.with_suffix('.npz'))}")
    with AtomicOutput(out, folder=False, force=arguments.force) as file:  # refuses a wrong name before the work
        return _replay(arguments, file)


def _replay(arguments: argparse.Namespace, file: Path | None) -> int:
    """Replay and print the report; the weights go to ``file``."""
    import numpy as np

    from workbench.replay.environment import check_training
    from workbench.replay.exact import replay
    from workbench.replay.machines import rerun_machines
    from workbench.tape import config_difference

    folder, _ = options.readable(arguments.run)
    tape = options.opened(folder)
    check_training(tape, str(arguments.run))
    config = config_difference(folder, tape)
    chain = _chain(tape, arguments.head)
    with reporting("merges replayed") as report:
        session = replay(
            tape,
            progress=report,
            upto=arguments.upto,
            since=arguments.since,
            workers=arguments.workers,
            kept_bytes=0,  # only the last weights are asked for
            trust=arguments.trust,
            data=arguments.data,
        )
        result = session.report
        why_not = _why_no_machines(arguments, result)
        machines = None if why_not else rerun_machines(tape)
    if file is not None:
        with file.open("wb") as stream:
            np.savez(stream, allow_pickle=False, **_for_npz(result.weights()))
    if config is not None:
        print(f"workbench: warning: {config}", file=sys.stderr)
    if result.bit_exact is False:
        _name_changed_inputs(Path(folder))
    records = machines.records if machines else None
    data = {
        **result.to_json(),
        "machines_agree": machines.equal if machines and records else None,
        "machine_records": records,
        "machines_first_difference": machines.first_difference if machines else None,
        "config_difference": config,
        "journal_chain": chain._asdict() if chain else None,
        "not_checked": _not_checked(arguments, machines),
    }
    rows = [*_rows(result, arguments.upto, arguments.since), *_machine_rows(machines, why_not)]
    rows += _chain_rows(chain)
    rows += [] if file is None else [(_which(arguments.upto), arguments.out)]
    head = [f"journal head {chain.head}"] if chain else []  # outside the table, which would break it over two lines
    output.print_result(arguments.json, data, [output.pairs("replay", rows), *head])
    differs = result.bit_exact is False or (machines is not None and not machines.equal)
    return 1 if differs or (chain is not None and chain.is_broken) else 0


def _for_npz(weights: Mapping[str, Any]) -> dict[str, Any]:
    """Return weights with bfloat16 as float32, which holds it exactly. An .npz file would have only its raw bytes."""
    widened = {name: tensor.astype("float32") for name, tensor in weights.items() if tensor.dtype.name == "bfloat16"}
    return {**weights, **widened}


def _why_no_machines(arguments: argparse.Namespace, result: ReplayReport) -> str:
    """Return why the protocol's decisions are not checked; "" if they are."""
    if arguments.upto is not None:
        return "--upto"
    if arguments.weights_only:
        return "--weights-only"
    return "the replay began at a checkpoint" if result.start.checkpoint else ""


def _not_checked(arguments: argparse.Namespace, machines: MachinesReport | None) -> list[str]:
    is_left_out = {
        "before_from": arguments.since is not None,
        "after_upto": arguments.upto is not None,
        "protocol": machines is None,
    }
    return [name for name, is_true in is_left_out.items() if is_true]


def _name_changed_inputs(folder: Path) -> None:
    from workbench.sweeps.training import changed_inputs_of

    for path in changed_inputs_of(folder):
        print(f"workbench: {path}, which a custom part of this run read, has changed since", file=sys.stderr)


def _chain(tape: DataTree, expected: str | None) -> ChainReport | None:
    """Verify the journal beside a tape; None if there is none."""
    from workbench.tape.journal.hash_chain import verify_chain
    from workbench.tape.run_files import folder_of
    from workbench.tape.run_folder import RunFolder

    folder = folder_of(tape)
    if folder is None or not RunFolder(folder).journal.is_file():
        if expected is not None:
            raise ConfigError("--head checks the journal, but this tape has none beside it; give the run's folder")
        return None
    end = int(tape.attrs["journal_offset"])
    recorded = tape.attrs.get("journal_head")
    return verify_chain(RunFolder(folder).journal, end, recorded, expected and expected.lower())


def _chain_rows(chain: ChainReport | None) -> list[tuple[str, Any]]:
    if chain is None:
        return [("journal matches", "there is no journal")]
    rows: list[tuple[str, Any]] = [] if chain.matches_tape is None else [("journal matches", chain.matches_tape)]
    rows += [] if chain.matches_expected is None else [("--head matches", chain.matches_expected)]
    rows += [("bytes written after it", f"{chain.bytes_after_expected:,}")] if chain.bytes_after_expected else []
    return rows


def _which(upto: int | None) -> str:
    return "final weights" if upto is None else "weights after it"


def _rows(result: ReplayReport, upto: int | None, since: int | None) -> list[tuple[str, Any]]:
    last = "on the tape"
    if upto is not None:
        last = f"up to merge {upto if upto >= 0 else f'{result.merges - 1} ({upto}, counted from the end)'}"
    rows = [
        ("bit-exact", "nothing to compare" if result.bit_exact is None else result.bit_exact),
        ("verdict", result.verdict),
        *([] if since is None else [("began at", result.start.text())]),
        (f"merges {last}", result.merges),
        ("merges compared" if since is None else f"merges compared, after merge {since}", result.merges_compared),
        ("inner steps compared", result.steps),
        (f"hash of the {_which(upto)}", f"{result.final_digest:016x}"),
    ]
    return rows if result.first_difference is None else [*rows, ("first difference", result.first_difference)]


def _machine_rows(machines: MachinesReport | None, why_not: str) -> list[tuple[str, Any]]:
    if machines is None:
        return [("protocol matches", f"not checked ({why_not})")]
    if not machines.records:
        return [("protocol matches", "nothing to compare: the tape holds no record")]
    again = f"{machines.compared:,} of {machines.records:,}"
    rows: list[tuple[str, Any]] = [("protocol matches", machines.equal), ("events reproduced", again)]
    first = machines.first_difference
    return rows if first is None else [*rows, ("first record that differs", first)]


def add_audit(parser: options.Parser) -> None:
    parser.shared("run", "--data", "--trust")


def run_audit(arguments: argparse.Namespace) -> int:
    """Recompute a run's steps, to find hardware that computed wrongly.

    If a result differs, the command names the learner, step and tensor, and exits
    with code 1. Run it on another machine of the same kind. To locate an error
    precisely, train with --set audit_every=10. Each learner then records the hashes
    of its tensors after one step in ten, drawn at random.
    """
    from workbench.replay.audit import audit

    with reporting("merges replayed") as report:
        audited = audit(
            options.opened(arguments.run),
            progress=report,
            trust=arguments.trust,
            data=arguments.data,
        )
    rows = [
        ("verdict", audited.verdict),
        ("inner steps recomputed", audited.steps),
        ("of these with noted tensors", audited.noted or "none (audit_every was 0)"),
        *(("wrong", wrong.text()) for wrong in audited.wrong[:WRONG_SHOWN]),
    ]
    if len(audited.wrong) > WRONG_SHOWN:
        rows.append(("", f"and {len(audited.wrong) - WRONG_SHOWN} more (--json)"))
    output.print_result(arguments.json, audited.to_json(), [output.pairs("audit", rows)])
    return 1 if audited.wrong else 0
