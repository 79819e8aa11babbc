"""Verbs ``replay`` and ``audit``: a run recomputed from its tape."""

import argparse
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from workbench.cli import options
from workbench.cli.options import Parser
from workbench.cli.output import Row, draw_pairs, print_result
from workbench.cli.shell import choose_exit_code, print_note
from workbench.errors import ConfigError
from workbench.tape.recorded_run import open_recorded_tape, verify_journal
from workbench.utils.files import typed
from workbench.utils.progress import reporting

if TYPE_CHECKING:
    from workbench.replay.checks import ReplayChecks
    from workbench.replay.exact import ReplayReport
    from workbench.replay.machines import MachinesReport
    from workbench.tape.journal.hash_chain import ChainReport

WRONG_SHOWN = 20
"""Most wrong results that an audit lists."""


def add_replay(parser: Parser) -> None:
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
    out = arguments.out
    if out is None:
        return _replay_and_report(arguments, weights_file=None)

    from workbench.exporters.api import AtomicOutput

    if out.suffix not in ("", ".npz"):
        raise ConfigError(f"--out {out}: an .npz archive is written; type --out {typed(out.with_suffix('.npz'))}")
    with AtomicOutput(out, folder=False, force=arguments.force) as file:  # refuses a wrong name before the work
        return _replay_and_report(arguments, weights_file=file)


def _replay_and_report(arguments: argparse.Namespace, weights_file: Path | None) -> int:
    """Check the weights, the protocol's decisions and the journal; print the report and return the exit code."""
    from workbench.replay.checks import complete_checks
    from workbench.replay.environment import check_training
    from workbench.replay.exact import replay
    from workbench.tape import config_difference

    folder, _ = options.fetch_run(arguments.run)
    tape = open_recorded_tape(folder)
    check_training(tape, arguments.run)
    config_warning = config_difference(folder, tape)
    chain = verify_journal(tape, arguments.head)
    with reporting("merges replayed") as report:
        result = replay(
            tape,
            progress=report,
            upto=arguments.upto,
            since=arguments.since,
            workers=arguments.workers,
            kept_bytes=0,  # only the last weights are asked for
            trust=arguments.trust,
            data=arguments.data,
        ).report
        checks = complete_checks(tape, result, chain, arguments.since, arguments.upto, arguments.weights_only)

    if weights_file is not None:
        _write_npz(weights_file, result.weights())
    if config_warning is not None:
        print_note(f"warning: {config_warning}")
    if result.bit_exact is False:
        from workbench.sweeps.training import changed_inputs_of

        for path in changed_inputs_of(folder):
            print_note(f"{path}, which a custom part of this run read, has changed since")

    data = {
        **result.to_json(),
        **_summarize_protocol(checks.protocol),
        "config_difference": config_warning,
        "journal_chain": chain._asdict() if chain else None,
        "not_checked": checks.not_checked,
        "has_earlier_rules": checks.has_earlier_rules,
    }
    weights_name = "final weights" if arguments.upto is None else "weights after it"
    rows = [
        *_list_result_rows(result, arguments.upto, arguments.since, weights_name),
        *_list_protocol_rows(checks, arguments),
        *_list_journal_rows(chain),
    ]
    if weights_file is not None:
        rows.append((weights_name, arguments.out))
    parts = [draw_pairs("replay", rows)]
    if chain:
        parts.append(f"journal head {chain.head}")  # outside the table, which would break it over two lines
    print_result(arguments.json, data, parts)
    return choose_exit_code(checks.has_failed)


def _write_npz(path: Path, weights: Mapping[str, Any]) -> None:
    """Write weights, with bfloat16 as float32, which holds it exactly. An .npz file would have only its raw bytes."""
    import numpy as np

    widened = {name: tensor.astype("float32") for name, tensor in weights.items() if tensor.dtype.name == "bfloat16"}
    with path.open("wb") as file:
        np.savez(file, allow_pickle=False, **{**weights, **widened})


def _explain_unchecked_protocol(checks: ReplayChecks, arguments: argparse.Namespace) -> str:
    if checks.has_earlier_rules:
        return "the run has earlier rules"
    if arguments.upto is not None:
        return "--upto"
    if arguments.weights_only:
        return "--weights-only"
    return "the replay began at a checkpoint"


def _summarize_protocol(protocol: MachinesReport | None) -> dict[str, Any]:
    """Return the entries of ``--json`` on the rerun of the protocol's state machines; all None if it was skipped."""
    if protocol is None:
        return dict.fromkeys(["machines_agree", "machine_records", "machines_first_difference"])
    return {
        "machines_agree": protocol.equal if protocol.records else None,
        "machine_records": protocol.records,
        "machines_first_difference": protocol.first_difference,
    }


def _list_result_rows(result: ReplayReport, upto: int | None, since: int | None, weights_name: str) -> Iterator[Row]:
    """Yield the rows on the recomputed weights.

    ``upto`` and ``since`` are the merges of --upto and --from, or None. ``weights_name`` is the label of the last
    weights.
    """
    yield "bit-exact", "nothing to compare" if result.bit_exact is None else result.bit_exact
    yield "verdict", result.verdict
    compared = "merges compared"
    if since is not None:
        yield "began at", result.start.text()
        compared += f", after merge {since}"

    if upto is None:
        yield "merges on the tape", result.merges
    elif upto >= 0:
        yield f"merges up to merge {upto}", result.merges
    else:
        yield f"merges up to merge {result.merges - 1} ({upto}, counted from the end)", result.merges

    yield compared, result.merges_compared
    yield "inner steps compared", result.steps
    yield f"hash of the {weights_name}", f"{result.final_digest:016x}"
    if result.first_difference is not None:
        yield "first difference", result.first_difference


def _list_protocol_rows(checks: ReplayChecks, arguments: argparse.Namespace) -> Iterator[Row]:
    protocol = checks.protocol
    if protocol is None:
        yield "protocol matches", f"not checked ({_explain_unchecked_protocol(checks, arguments)})"
    elif not protocol.records:
        yield "protocol matches", "nothing to compare: the tape holds no record"
    else:
        yield "protocol matches", protocol.equal
        yield "events reproduced", f"{protocol.compared:,} of {protocol.records:,}"
        if protocol.first_difference is not None:
            yield "first record that differs", protocol.first_difference


def _list_journal_rows(chain: ChainReport | None) -> Iterator[Row]:
    """Yield whether the journal's hash chain matches the head on the tape, and that of --head, where these exist."""
    if chain is None:
        yield "journal matches", "there is no journal"
        return
    if chain.matches_tape is not None:
        yield "journal matches", chain.matches_tape
    if chain.matches_expected is not None:
        yield "--head matches", chain.matches_expected
    if chain.bytes_after_expected:
        yield "bytes written after it", chain.bytes_after_expected


def add_audit(parser: Parser) -> None:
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
        result = audit(open_recorded_tape(arguments.run), progress=report, trust=arguments.trust, data=arguments.data)
    rows = [
        ("verdict", result.verdict),
        ("inner steps recomputed", result.steps),
        ("of these with noted tensors", result.noted or "none (audit_every was 0)"),
        *(("wrong", mismatch.text()) for mismatch in result.wrong[:WRONG_SHOWN]),
    ]
    hidden = len(result.wrong) - WRONG_SHOWN
    if hidden > 0:
        rows.append(("", f"and {hidden} more (--json)"))
    print_result(arguments.json, result.to_json(), [draw_pairs("audit", rows)])
    return choose_exit_code(has_failed=result.wrong)
