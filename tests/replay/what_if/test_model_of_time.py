"""A what-if takes the time of a run that is trained with its change, or says what it assumed."""

import pickle
import tarfile
from copy import replace

import pytest

import workbench as wb
from tests.replay.runs import SECOND
from tests.replay.what_if.conftest import train_parent
from tests.replay.what_if.oracle.pairs import REPEATED, SETTING_CHOICES, SUBJECTS, draw_pairs
from tests.replay.what_if.oracle.virtual import FIGURES, VirtualOracle
from tests.replay.what_if.real_parent import ARCHIVE
from workbench.config import VirtualConfig
from workbench.config.keys import SETTINGS
from workbench.faults.kinds import FAULTS, Fault, FaultPlan
from workbench.protocol.records import Kind, process_of
from workbench.replay.what_if.assumptions import list_assumptions
from workbench.replay.what_if.changes import TWIN_KEYS, resolve_changes
from workbench.replay.what_if.incidents.selection import plan_incidents
from workbench.replay.what_if.parent import read_parent
from workbench.replay.what_if.timing.durations import RecordedDurations
from workbench.replay.what_if.timing.measuring import measure_run
from workbench.replay.what_if.timing.messages import collect_mail

KILL = Fault("kill", SECOND, learner=0, for_ns=SECOND)


@pytest.fixture(scope="module")
def oracle(corpus_path, tmp_path_factory):
    return VirtualOracle(corpus_path, tmp_path_factory.mktemp("oracle"))


@pytest.fixture(scope="module")
def drawn_pairs():
    return draw_pairs(100, seed=0)


@pytest.fixture(scope="module")
def compressed(oracle):
    return read_parent(oracle.parent("compressed").tape)


@pytest.fixture(scope="module")
def real(tmp_path_factory):
    folder = tmp_path_factory.mktemp("stored")
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(folder, filter="data")
    return read_parent(folder / "run")


def codes(parent, measured, settings=(), added=(), without=(), time_s=0.0):
    changes = resolve_changes(parent.config, dict(settings))
    faults = plan_incidents(parent, without, {}, added)
    return [caveat.code for caveat in list_assumptions(measured, parent, changes, faults, time_s)]


def test_the_oracle_covers_every_setting_and_fault_that_a_what_if_accepts(drawn_pairs):
    accepted = {*(key for key, setting in SETTINGS.items() if setting.what_if), *TWIN_KEYS}
    assert set(SETTING_CHOICES) == accepted == {key for pair in drawn_pairs for key in pair.settings}
    assert {fault.kind for pair in drawn_pairs for fault in pair.added} == set(FAULTS)


@pytest.mark.parametrize(
    ("subject", "parent"), [("update_codec", "compressed"), ("sync_interval", "noisy"), ("cut", "compressed")]
)
def test_a_drawn_pair_agrees_with_a_fresh_run(oracle, subject, parent):
    pairs = draw_pairs(len(SUBJECTS) + 2 * len(REPEATED), seed=0)  # a new setting or fault then displaces none of these
    result = oracle.check(next(pair for pair in pairs if (pair.subject, pair.parent) == (subject, parent)))
    assert result.is_within and not result.is_flagged and result.effect > 0.1


def test_a_removed_fault_leaves_none_of_its_time_behind(corpus_path, tmp_path):
    """The slow-down ends within the step that is in progress at the stall."""
    fault = Fault("stall", SECOND, learner=1, for_ns=SECOND // 2)
    slow = Fault("slow", int(0.7 * SECOND), learner=2, for_ns=int(0.29 * SECOND), factor=4.0)
    keys = {"rounds": 12, "eval_every": 0, "virtual": VirtualConfig(step_model="fixed", slow=(1.0, 1.07, 1.18))}
    parent = train_parent(corpus_path, tmp_path / "parent", [fault, slow], **keys)
    fresh = train_parent(corpus_path, tmp_path / "fresh", [slow], **keys).tape.wb.summary()
    answer = wb.what_if(parent.tape, without=[fault.kind], out=tmp_path / "child").children[0]
    assert [answer[name] for name in FIGURES] == pytest.approx([fresh[name] for name in FIGURES])


def test_steps_are_measured_without_their_work_and_faults(corpus_path, tmp_path):
    faults = [
        Fault("shrink", int(0.7 * SECOND), learner=0, share=0.5),
        Fault("stall", int(0.75 * SECOND), learner=1, for_ns=SECOND // 2),
        Fault("slow", SECOND, learner=2, for_ns=SECOND // 2, factor=2.0),
    ]
    keys = {"rounds": 12, "eval_every": 0, "lead": 1, "virtual": VirtualConfig(step_model="fixed")}
    parent = train_parent(corpus_path, tmp_path / "run", faults, [(1.0, {"inner.batch_size": 1})], **keys)
    last_step = [r for r in parent.run.records if r.kind == Kind.STEP_ENDED][-1]
    assert last_step.time_ns - last_step.detail["start_ns"] - last_step.detail["injected_ns"] == SECOND // 20
    assert set(measure_run(read_parent(parent.tape)).by_epoch[0].tables["step"].values()) == {SECOND // 10}


def test_links_are_measured_without_the_settings_of_virtual_time(compressed):
    blind = replace(compressed, config=replace(compressed.config, virtual=VirtualConfig()))
    links = measure_run(blind).by_epoch[0].links
    latencies_ns = 1_000_000, 51_000_000, 301_000_000
    expected = {(learner, direction): (latencies_ns[learner], 6e4) for learner in range(3) for direction in range(2)}
    assert {name: link[:2] for name, link in links.items()} == expected


def test_a_step_that_a_kill_repeats_does_not_pass_for_another_clock(corpus_path, tmp_path):
    settings = {"quorum": 2, "virtual": VirtualConfig(bandwidth=1e6)}
    calm = train_parent(corpus_path, tmp_path / "calm", **settings).run.records
    step = next(r for r in calm if r.kind == Kind.STEP_ENDED and r.process == process_of(1) and r.step == 8)
    kill = Fault("kill", step.time_ns + 1, learner=1, for_ns=SECOND // 2)  # its METADATA is still on its way
    parent = train_parent(corpus_path, tmp_path / "run", [kill], **settings)

    assert not any(measure_run(read_parent(parent.tape)).by_epoch[0].offsets_ns.values())
    answer = wb.what_if(parent.tape, resimulate=True, out=tmp_path / "again")
    assert answer.calibration.same_set == 1.0
    assert answer.children[0]["time_s"] == pytest.approx(answer.parent["time_s"], rel=0.01)


def tail_of(parent, first_input):
    """Return the run from an input on, after the rare records of its past."""
    rare = (Kind.SYNCER_STARTED, Kind.PROCESS_STARTED, Kind.PROCESS_ENDED, Kind.LEARNER_JOINED, Kind.STATE_ADOPTED)
    event = parent.input_positions[first_input]
    past = [r for r in parent.records[:event] if r.kind in (*rare, Kind.FAULT_INJECTED, Kind.FAULT_ENDED)]
    return replace(
        parent,
        records=past + parent.records[event:],
        inputs=parent.inputs[first_input:],
        input_positions=[position - event + len(past) for position in parent.input_positions[first_input:]],
        learner_inputs=parent.learner_inputs[first_input:],
    )


@pytest.mark.parametrize("name", ["compressed", "real"])
def test_the_tail_of_a_tape_gives_its_durations_as_plain_data(name, request):
    parent = request.getfixturevalue(name)
    tail = tail_of(parent, 3 * len(parent.inputs) // 4)
    pickled = pickle.dumps(
        measure_run(tail, [sent for sent in collect_mail(parent) if sent.time_ns >= tail.inputs[0].time_ns])
    )
    assert b"workbench.protocol" not in pickled and b"xarray" not in pickled
    part = pickle.loads(pickled).by_epoch[0]
    whole = measure_run(parent).by_epoch[0]
    assert len(part.tables["step"]) == sum(r.kind == Kind.STEP_ENDED for r in tail.records)
    for key in part.tables["step"].keys() - whole.first_steps.keys():
        assert 0 <= whole.tables["step"][key] - part.tables["step"][key] <= whole.tables["pause"][key]
    assert part.tables["handed"] and part.tables["start"].keys() == whole.tables["start"].keys()
    assert name == "real" or part.links == whole.links


def test_the_times_to_start_and_to_compile_move_with_a_restart(real):
    measured = measure_run(real)
    epoch = measured.by_epoch[0]
    step = next(step for (_, step), number in epoch.first_steps.items() if number == 2)
    epoch.compiling_ns[1, 2] = SECOND
    times = RecordedDurations(measured, real.config, real.config, seed=0)
    assert times.compile_ns(1, step) == 0, "its first process is still alive"
    for learner in (0, 1):
        assert times.start_ns(learner, 2) == epoch.tables["start"][1, 2]
        assert [times.compile_ns(learner, n) for n in (5, 6, step)] == [SECOND, 0, 0]


def test_a_longer_answer_says_that_it_keeps_the_learning_rate_schedule(compressed, tmp_path):
    answer = wb.what_if(compressed.tape, rounds=52, out=tmp_path / "child")
    assert "kept_lr_schedule" in dict(answer.caveats)
    assert codes(compressed, None, {"rounds": 24}) == ["kept_lr_schedule"]
    assert codes(compressed, None, {"method": "diloco"}) == []
    constant = replace(compressed, config=compressed.config.set({"inner.lr_schedule": "constant"}))
    assert codes(constant, None, {"rounds": 96}) == []


def test_what_a_virtual_tape_cannot_tell_is_named(compressed, oracle):
    measured = measure_run(compressed)
    assert codes(compressed, measured, {"codec": "f32", "global_batch": 18}, [KILL], time_s=100.0) == []
    assert codes(compressed, measured, added=[Fault("add", SECOND)]) == ["assumed_learner"]
    lossy = replace(compressed, config=compressed.config.set({"virtual.packet_loss": 0.1}))
    assert codes(lossy, measured, {"quorum": 2}) == ["assumed_packet_loss"]
    noisy = read_parent(oracle.parent("noisy").tape)
    assert codes(noisy, measure_run(noisy), {"method": "diloco"}) == ["assumed_bandwidth"]


def test_what_faults_hide_from_a_tape_is_named(compressed, tmp_path):
    faults = Fault("bandwidth", 0, learner=1, bytes_per_s=3e4), replace(KILL, at_ns=60 * SECOND)
    parent = read_parent(wb.train_virtual(compressed.config, tmp_path / "run", FaultPlan(faults), rounds=6).path)
    measured = measure_run(parent)
    assert codes(parent, measured, {"quorum": 2}, time_s=measured.time_s) == []
    assert codes(parent, measured, {"quorum": 2}, time_s=100.0) == ["assumed_no_later_faults"]
    assert codes(parent, measured, without=["bandwidth"]) == ["assumed_bandwidth"]


def test_what_a_real_tape_cannot_tell_is_named(real):
    measured = measure_run(real)
    assert codes(real, measured, {"quorum": 3}) == ["assumed_own_cores"]
    measured = measured._replace(shares_cores=False)
    assert codes(real, measured, {"quorum": 3}, [KILL]) == []
    assert codes(real, measured, {"global_batch": 18}) == ["assumed_step_time"]
    assert codes(real, measured, added=[Fault("kill_syncer", SECOND, for_ns=SECOND)]) == ["assumed_restart"]
    assert {"assumed_compute_time", "assumed_peer_links"} <= set(codes(real, measured, {"method": "noloco"}))
    assert codes(real, None, {"merge": "mean"}) == []
