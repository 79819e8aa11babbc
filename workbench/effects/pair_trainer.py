"""Training of the pairs that a call of `workbench.effect` lacks, on this machine or on Ray."""

from pathlib import Path

from workbench.config.footprint import Work
from workbench.effects.comparison import PairedComparison
from workbench.effects.job import EffectJob, PairTask
from workbench.effects.on_ray import train_on_ray
from workbench.effects.store import Pair
from workbench.effects.workers import estimate_workload, train_here
from workbench.replay.environment import build_setup_key, check_room_for
from workbench.training.devices.workload import Workload
from workbench.utils.formatting import plural
from workbench.utils.progress import ProgressCallback


class PairTrainer:
    """Trainer of the pairs that comparisons lack. Each finished pair is stored, and added to its comparison.

    Parameters
    ----------
    comparisons : list of PairedComparison
        At least one, all of the same run. The ticket of its job identifies each.
    pairs : int
        Number of pairs that each should have.
    on : str
        ``"ray"``, or empty for this machine.
    report : callable
        Called with (pairs done, pairs in all) after each pair.
    """

    def __init__(self, comparisons: list[PairedComparison], pairs: int, on: str, report: ProgressCallback) -> None:
        self._comparisons = comparisons
        self._pairs = pairs
        self._on = on
        self._report = report
        self._comparison_by_ticket = {comparison.job.ticket: comparison for comparison in comparisons}
        self._missing_by_ticket = {
            comparison.job.ticket: comparison.choose_pairs_to_train(pairs, on) for comparison in comparisons
        }

    def train_missing_pairs(self) -> None:
        """Train and store all missing pairs. After Ctrl-C, the `KeyboardInterrupt` says how to continue."""
        if not any(self._missing_by_ticket.values()):
            return

        workload = estimate_workload(self._comparisons[0].plan)
        try:
            if self._on == "ray":
                self._train_on_ray(workload)
            else:
                self._train_locally(workload)
        except KeyboardInterrupt:
            raise KeyboardInterrupt(self._describe_interruption()) from None

    def _train_on_ray(self, workload: Workload) -> None:
        """Train the missing pairs on a Ray cluster, whose nodes get the checkpoints from which the arms start."""
        checkpoint_numbers = set()
        for comparison in self._comparisons:
            if comparison.plan.checkpoint:
                checkpoint_numbers.add(comparison.plan.checkpoint.number)

        run_path = Path(self._comparisons[0].job.run)
        tasks = self._list_tasks(self._comparisons)
        train_on_ray(workload, run_path, checkpoint_numbers, tasks, self._store_pair)

    def _train_locally(self, workload: Workload) -> None:
        """Train the missing pairs on this machine, where comparisons with the same fork share their unchanged arms."""
        tape = self._comparisons[0].plan.parent.tape
        check_room_for(tape, Work.EFFECT)

        incomplete = [comparison for comparison in self._comparisons if self._missing_by_ticket[comparison.job.ticket]]
        for stage in _split_into_stages(incomplete):
            comparisons = [self._reuse_stored_arms(comparison) for comparison in stage]
            tasks = self._list_tasks(comparisons)
            train_here(workload, build_setup_key(tape), tasks, self._store_pair)

    def _reuse_stored_arms(self, comparison: PairedComparison) -> PairedComparison:
        """Return a copy of a comparison that skips unchanged arms which are already stored; new pairs now go to it.

        The copy shares its dict of finished pairs with the original.
        """
        missing_numbers = self._missing_by_ticket[comparison.job.ticket]
        comparison = comparison.share_arms(missing_numbers)
        self._comparison_by_ticket[comparison.job.ticket] = comparison
        return comparison

    def _list_tasks(self, comparisons: list[PairedComparison]) -> list[PairTask]:
        """Return a task for each missing pair of some comparisons."""
        tasks: list[PairTask] = []
        for comparison in comparisons:
            for pair_number in self._missing_by_ticket[comparison.job.ticket]:
                tasks.append(PairTask(job=comparison.job, pair_number=pair_number))
        return tasks

    def _store_pair(self, job: EffectJob, pair_number: int, pair: Pair) -> None:
        """Store a finished pair in the run's folder and in its comparison, and report the progress."""
        comparison = self._comparison_by_ticket[job.ticket]
        comparison.store_pair(pair_number, pair)

        pairs_total = self._pairs * len(self._comparisons)
        self._report(self._count_finished_pairs(), pairs_total)

    def _count_finished_pairs(self) -> int:
        """Count the requested pairs that are finished. An earlier call may have stored more, which do not count."""
        count = 0
        for comparison in self._comparisons:
            count += sum(pair_number < self._pairs for pair_number in comparison.pairs)
        return count

    def _describe_interruption(self) -> str:
        """Return the message after Ctrl-C: what is saved, and how to continue."""
        comparison = self._comparisons[0]
        if comparison.plan.question.calibrates:  # a calibration begins only after the user's pairs
            saved_pairs = "all pairs"
        else:
            saved_pairs = plural(self._count_finished_pairs(), "pair")

        if comparison.plan.parent.is_closed:
            return f"interrupted with {saved_pairs} saved; run it again to continue"

        # The default horizon of a live run keeps growing, and another horizon would need other pairs.
        horizon = comparison.design.horizon
        return f"interrupted with {saved_pairs} saved; run it again with horizon = {horizon} to continue"


def _split_into_stages(comparisons: list[PairedComparison]) -> list[list[PairedComparison]]:
    """Return up to two groups to train in turn: the first comparison of each fork, and then all others.

    The second group can reuse the unchanged arms of the first.
    """
    first_stage: list[PairedComparison] = []
    second_stage: list[PairedComparison] = []
    seen_forks_ns = set()
    for comparison in comparisons:
        if comparison.plan.fork_ns in seen_forks_ns:
            second_stage.append(comparison)
        else:
            first_stage.append(comparison)
            seen_forks_ns.add(comparison.plan.fork_ns)
    return [stage for stage in (first_stage, second_stage) if stage]
