"""The three checks of a stored run, which are of its weights, its protocol and its journal, and their joint result."""

from typing import NamedTuple

import xarray as xr

from workbench.protocol.rules import is_earlier
from workbench.replay.extent import Upto
from workbench.replay.machines import MachinesReport, rerun_machines
from workbench.replay.report import ReplayReport
from workbench.tape.journal.hash_chain import ChainReport
from workbench.tape.rule_revision import read_tape_rules


class ReplayChecks(NamedTuple):
    """Results of all checks that ``workbench replay`` makes.

    Attributes
    ----------
    report : ReplayReport
        Comparison of the recomputed losses and weights with the tape.
    protocol : MachinesReport or None
        Comparison of the state machines' decisions with the tape; None if they were not run again.
    journal : ChainReport or None
        Comparison of the journal's hash chain with its known heads; None if the tape has no journal beside it.
    not_checked : list of str
        Those of ``before_from``, ``after_upto`` and ``protocol`` that were left out.
    has_earlier_rules : bool
        Whether some of the run was made under earlier rules of the protocol, whose decisions cannot be checked.
    """

    report: ReplayReport
    protocol: MachinesReport | None
    journal: ChainReport | None
    not_checked: list[str]
    has_earlier_rules: bool = False

    @property
    def has_failed(self) -> bool:
        """Whether a check has found a difference. One that had nothing to compare has not."""
        if self.report.bit_exact is False:
            return True
        if self.protocol is not None and not self.protocol.equal:
            return True
        return self.journal is not None and self.journal.is_broken


def complete_checks(
    tape: xr.DataTree,
    report: ReplayReport,
    journal: ChainReport | None,
    since: Upto | None,
    upto: Upto | None,
    weights_only: bool,
) -> ReplayChecks:
    """Check the protocol if a replay has covered a whole run of today's rules, and return all results.

    Parameters
    ----------
    tape : xarray.DataTree
        Tape of the run.
    report, journal
        Results of the other two checks, as in `ReplayChecks`.
    since, upto : int, Cut or None
        The range that the replay was asked for.
    weights_only : bool
        Whether to leave the protocol out in any case.
    """
    not_checked = []
    if since is not None:
        not_checked.append("before_from")
    if upto is not None:
        not_checked.append("after_upto")

    protocol = None
    has_earlier_rules = is_earlier(read_tape_rules(tape))
    if upto is not None or weights_only or report.start.checkpoint or has_earlier_rules:
        not_checked.append("protocol")
    else:
        protocol = rerun_machines(tape)
    return ReplayChecks(
        report=report, protocol=protocol, journal=journal, not_checked=not_checked, has_earlier_rules=has_earlier_rules
    )
