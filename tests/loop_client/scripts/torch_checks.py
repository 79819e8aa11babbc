"""Checks of `TorchState`, for an interpreter that has PyTorch but no pytest. Prints each one's traceback, or null."""

import copy
import io
import itertools
import json
import sys
import traceback
import warnings

import numpy as np
import torch
from torch import nn
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader, RandomSampler

from workbench_loop import torch_schedule
from workbench_loop.batch_reader import BatchReader
from workbench_loop.batch_share import BatchShare
from workbench_loop.data_seeds import DataSeeds
from workbench_loop.plan import FIRST_REVISION, CopyPlan
from workbench_loop.progress import LoopProgress
from workbench_loop.state import ALL_ROWS, TRAVELLING_DTYPES, LoopRefusal, pack_opt_state, unpack_opt_state
from workbench_loop.stream_shuffle import BufferedBatch
from workbench_loop.torch_loaders import CHUNK_BATCHES
from workbench_loop.torch_optimizers import TorchOptimizers
from workbench_loop.torch_state import TorchState

SCHEDULERS = (
    lambda optimizer: lr_scheduler.CosineAnnealingLR(optimizer, 40),
    lambda optimizer: lr_scheduler.StepLR(optimizer, 7, 0.5),
    lambda optimizer: lr_scheduler.LambdaLR(optimizer, lambda step: 1 / (1 + step)),
    lambda optimizer: lr_scheduler.OneCycleLR(optimizer, 0.1, total_steps=40),
    lambda optimizer: lr_scheduler.CosineAnnealingWarmRestarts(optimizer, 9),
    lambda optimizer: lr_scheduler.SequentialLR(
        optimizer, [lr_scheduler.LinearLR(optimizer, 0.1, 1, 5), lr_scheduler.CosineAnnealingLR(optimizer, 35)], [5]
    ),
    lambda optimizer: lr_scheduler.ChainedScheduler(
        [lr_scheduler.ConstantLR(optimizer, 0.5, 4), lr_scheduler.ExponentialLR(optimizer, 0.9)]
    ),
)


def new_model():
    torch.manual_seed(0)
    model = nn.Sequential(nn.Embedding(8, 4), nn.BatchNorm1d(4), nn.Linear(4, 8))
    model[2].weight = model[0].weight
    model[1].bias.requires_grad_(False)
    model.register_buffer("cache", torch.ones(2), persistent=False)
    return model


def train_step(model, *optimizers):
    model.zero_grad()
    nn.functional.cross_entropy(model(torch.arange(8)), torch.arange(8).roll(1)).backward()
    for optimizer in optimizers:
        optimizer.step()


def begin_step(state, global_step, rate_scale, steps_made=0):
    progress = LoopProgress(CopyPlan())
    progress.global_step = global_step
    progress.rate_scale = rate_scale
    progress.steps_made = steps_made
    state.move_schedules(progress)


def refusal_of(function, *args):
    try:
        function(*args)
    except LoopRefusal as refusal:
        return refusal.code
    return None


def check_names_are_those_of_the_bare_state_dict():
    model = new_model()
    names = set(model.state_dict())
    model[1] = torch.compile(model[1], backend="eager")
    wrapped = torch.compile(nn.DataParallel(model), backend="eager")
    listing = TorchState(wrapped, torch.optim.SGD(model.parameters()), None, None).listing
    assert {*listing.shapes, *listing.tied, *listing.local} == names
    assert listing.tied == {"2.weight": "0.weight"}
    assert listing.statistics == ["1.running_mean", "1.running_var"]
    assert listing.local == {"1.bias": ([4], "float32"), "1.num_batches_tracked": ([], "int64")}
    own_attribute = nn.ModuleDict({"module": nn.Linear(1, 1, bias=False)})
    state = TorchState(own_attribute, torch.optim.SGD(own_attribute.parameters()), None, None)
    assert list(state.listing.shapes) == ["module.weight"]


def check_writes_are_in_place():
    model = new_model()
    model.register_parameter("temperature", nn.Parameter(torch.tensor(1.0)))
    state = TorchState(model, torch.optim.SGD(model.parameters()), None, None)
    expected = model[0].weight.detach().clone()
    address = model[0].weight.data_ptr()
    expected[2:5] = 7
    state.write_tensor("0.weight", slice(2, 5), np.full((3, 4), 7, np.float32))
    state.write_tensor("temperature", ALL_ROWS, np.array(3, np.float32))
    assert torch.equal(model[2].weight, expected) and model[2].weight.data_ptr() == address
    assert state.read_tensor("0.weight", slice(4, 6)).tolist() == expected[4:6].tolist()
    assert state.read_tensor("temperature", ALL_ROWS) == model.temperature.item() == 3


class UnusualOptimizer(torch.optim.Optimizer):
    """Keeps lists, numbers and other types in its state, and counts in its groups."""

    def __init__(self, params):
        super().__init__(params, {"lr": 0.1, "count": 0})

    @torch.no_grad()
    def step(self):
        (group,) = self.param_groups
        group["count"] += 1
        for parameter in (parameter for parameter in group["params"] if parameter.grad is not None):
            fresh = {"sums": [torch.zeros_like(parameter, dtype=dtype) for dtype in (torch.bfloat16, torch.float64)]}
            state = self.state[parameter] = self.state[parameter] or {**fresh, "decay": 1.0, "nothing": None}
            state["decay"] *= 0.9
            for total in state["sums"]:
                total += parameter.grad / 3
                parameter -= total * state["decay"] / group["count"]


def check_a_new_optimizer_goes_on_as_its_peer():
    makers = (
        lambda params: [torch.optim.AdamW(params, fused=True)],
        lambda params: [torch.optim.Adagrad(params, initial_accumulator_value=0.1)],
        lambda params: [torch.optim.Adafactor(params)],
        lambda params: [torch.optim.NAdam(params)],
        lambda params: [torch.optim.Muon(params[:1]), torch.optim.SGD(params[1:], momentum=0.9)],
        lambda params: [UnusualOptimizer(params)],
    )
    for make in makers:
        peer = new_model()
        joiner = new_model()
        untouched = new_model()
        optimizers = {model: make(list(model.parameters())) for model in (peer, joiner, untouched)}
        peer_state, joiner_state = (TorchState(model, optimizers[model], None, None) for model in (peer, joiner))
        for _ in range(3):
            train_step(peer, *optimizers[peer])
        arrays = [np.array(leaf) for leaf in pack_opt_state(*peer_state.get_opt_state())]
        assert {leaf.dtype.name for leaf in arrays} <= set(TRAVELLING_DTYPES)
        for source, opt_state in ((peer, arrays), (untouched, [])):
            joiner.load_state_dict(source.state_dict())
            joiner_state.set_opt_state(*unpack_opt_state(opt_state))
            for model in (source, joiner):
                train_step(model, *optimizers[model])
            assert all(map(torch.equal, source.parameters(), joiner.parameters(), strict=True)), optimizers[peer]


def check_step_counts_from_a_cpu_go_where_pytorchs_loader_puts_them():
    def adamw_on(device, **options):
        parameter = nn.Parameter(torch.ones(3, device=device))
        parameter.grad = torch.ones_like(parameter)
        optimizer = torch.optim.AdamW([parameter], **options)
        return optimizer, TorchOptimizers([optimizer], None, {id(parameter): "weight"})

    saved, saved_state = adamw_on("cpu")
    saved.step()
    for options, device in (({}, "cpu"), ({"fused": True}, "meta"), ({"capturable": True}, "meta")):
        optimizer, state = adamw_on("meta", **options)
        state.restore(*saved_state.flatten())
        (moments,) = optimizer.state.values()
        assert (moments["step"].device.type, moments["exp_avg"].device.type) == (device, "meta"), options


def check_schedulers_follow_the_global_step():
    torch_schedule.REMEMBERED_STEPS = 8
    for make, plan in itertools.product(SCHEDULERS, (CopyPlan(FIRST_REVISION), CopyPlan(cadences=[1]))):
        plain = torch.optim.AdamW(new_model().parameters(), lr=0.1)
        scheduler = make(plain)
        expected = []
        for _ in range(40):
            expected.append((plain.param_groups[0]["lr"], plain.param_groups[0]["betas"]))
            plain.step()
            scheduler.step()
        model = new_model()
        optimizer = torch.optim.AdamW(model.parameters(), lr=0.1)
        scheduler = make(optimizer)
        state = TorchState(model, optimizer, scheduler, None, plan)
        orders = ((17, 1), (18, 0.5), (18, 1), (15, 1), (2, 1), (39, 1), (0, 2))
        for steps_made, (step, rate_scale) in enumerate(orders):
            begin_step(state, step, rate_scale, steps_made)
            group = optimizer.param_groups[0]
            assert (group["lr"] / rate_scale, group["betas"]) == expected[step], (scheduler, step)
            assert scheduler.get_last_lr() == [group["lr"]]
            optimizer.step()
            scheduler.step()
        begin_step(state, 100, 1)  # a run may be longer than the schedule
        scheduler.step()
        torch.save(scheduler.state_dict(), io.BytesIO())


def check_a_learning_rate_tensor_is_set_in_place():
    model = new_model()
    learning_rate = torch.tensor(0.5)
    optimizer = torch.optim.AdamW(model.parameters(), lr=learning_rate)
    state = TorchState(model, optimizer, lr_scheduler.ExponentialLR(optimizer, 0.5), None, CopyPlan(cadences=[1]))
    for step in (3, 1, 2):
        begin_step(state, step, 1)
        assert optimizer.param_groups[0]["lr"] is learning_rate and learning_rate == 0.5 ** (step + 1)


def check_moments_are_restored_in_place_under_any_default_device():
    model = new_model()
    optimizer = torch.optim.AdamW(model.parameters())
    train_step(model, optimizer)
    state = TorchState(model, optimizer, None, None)
    moments = dict(optimizer.state[model[0].weight])
    expected = copy.deepcopy(moments)
    train_step(model, optimizer)
    with torch.device("meta"):
        state.set_opt_state(None, [])
    for name, tensor in optimizer.state[model[0].weight].items():
        assert tensor.data_ptr() == moments[name].data_ptr() and torch.equal(tensor, expected[name])


def check_no_optimizer_of_pytorch_is_taken_to_hold_weights():
    plan = CopyPlan(is_trial=True)
    for name in ("Adadelta", "Adafactor", "Adagrad", "AdamW", "Adamax", "ASGD", "NAdam", "RAdam", "RMSprop", "Rprop"):
        model = new_model()
        optimizer = getattr(torch.optim, name)(model.parameters(), lr=0.5)
        state = TorchState(model, optimizer, None, None, plan)
        train_step(model, optimizer)
        assert state.observe_step(LoopProgress(plan)) == 0.5


def check_a_share_of_an_endless_sampler_loads_only_its_own_batches():
    loaded = []
    sampler = RandomSampler(range(1000), replacement=True, num_samples=10**10)
    loader = DataLoader(range(1000), 2, sampler=sampler, collate_fn=lambda rows: loaded.append(rows) or rows)
    torch.manual_seed(0)
    reader = BatchReader(loader, len(loader), BatchShare(1, 2), DataSeeds(0), 0)
    positions = (0, 1, 2 * CHUNK_BATCHES - 1, 2 * CHUNK_BATCHES, 0)
    dealt = [reader.read_batch(0, position) for position in positions]
    assert loaded == dealt
    alone = list(itertools.islice(loader, 4 * CHUNK_BATCHES + 2))
    assert dealt == [alone[2 * position + 1] for position in positions]


def check_fresh_data_has_another_order_for_each_seed_and_the_same_in_a_joiner():
    def read(fresh_seed, has_begun):
        seeds = DataSeeds(0)
        reader = BatchReader(DataLoader(range(40), collate_fn=sum), 40, BatchShare(1, 2), seeds, 0)
        assert not has_begun or reader.read_batch(0, 0) == 1
        seeds.fresh_seed = fresh_seed
        return tuple(reader.read_batch(0, position) for position in range(1, 20))

    assert read(1, True) == read(1, False) and set(read(1, True)) < set(range(1, 40, 2))
    assert len({read(seed, True) for seed in (None, 1, 2)}) == 3

    # A stream's batch outlasts its buffer, and takes only its own slice along.
    buffer = torch.arange(1000)
    held = BufferedBatch((buffer[:2], {"targets": buffer[2:4]}))
    buffer.zero_()
    inputs, others = held.restore()
    assert (inputs.tolist(), others["targets"].tolist()) == ([0, 1], [2, 3])
    assert held.nbytes == 2 * inputs.untyped_storage().nbytes() == 32


def check_a_scheduler_that_waits_out_an_overflow_has_its_rates_alone_also_in_a_joiner():
    def joined():
        model = new_model()
        scaler = torch.amp.GradScaler("cpu")
        optimizer = torch.optim.SGD(model.parameters(), lr=1.0)
        scheduler = lr_scheduler.ExponentialLR(optimizer, 0.5)
        return TorchState(model, optimizer, scheduler, scaler, plan), scheduler, scaler

    plan = CopyPlan(learners=2, cadences=[1])
    state, scheduler, scaler = joined()
    progress = LoopProgress(plan)
    scaler.scale(torch.ones(()))
    for overflows in (True, True, False, True, False):
        if overflows:
            scaler.update(scaler.get_scale() / 2)
        else:
            scheduler.step()
        state.observe_step(progress)
        progress.end_step()
        progress.global_step += 1
        state.move_schedules(progress)
    joiner, joiners_scheduler, _ = joined()
    joiner.set_opt_state(*state.get_opt_state())
    begin_step(joiner, 5, 1)
    assert scheduler.get_last_lr() == joiners_scheduler.get_last_lr() == [0.25]


def check_evaluate_leaves_modes_and_statistics():
    model = new_model()
    model[0].eval()
    before = copy.deepcopy(model.state_dict())
    loss = TorchState(model, torch.optim.SGD(model.parameters()), None, None).evaluate(lambda m: m(torch.arange(8)), 0)
    assert not loss.requires_grad and [module.training for module in model] == [False, True, True]
    assert all(map(torch.equal, before.values(), model.state_dict().values(), strict=True))


def check_refusals():
    def joined(model, optimizer=None, scheduler=None):
        return refusal_of(TorchState, model, optimizer or torch.optim.SGD(model.parameters()), scheduler, None)

    assert joined(new_model().double()) == "not_float32"
    assert joined(new_model().to("meta")) == joined(nn.LazyLinear(2)) == "not_initialized"
    assert joined(new_model(), torch.optim.SGD(new_model().parameters())) == "master_copies"
    assert joined(new_model(), "adamw") == "optimizer_type"
    model = new_model()
    optimizer = torch.optim.AdamW(model.parameters())
    assert joined(model, optimizer, lr_scheduler.ReduceLROnPlateau(optimizer)) == "scheduler_type"
    state = TorchState(model, optimizer, None, None)
    other = TorchState(model, torch.optim.SGD(model.parameters()), None, None)
    assert refusal_of(state.set_opt_state, *other.get_opt_state()) == "other_optimizer"
    schedulers = [lr_scheduler.StepLR(optimizer, 1), lr_scheduler.StepLR(optimizer, 2)]
    assert (joined(model, optimizer), joined(model, optimizer, schedulers)) == ("scheduler_missing", "scheduler_type")
    model.requires_grad_(True)
    assert refusal_of(state.accept_state, None) == "params_changed"


def check_refusals_of_sharding():
    from torch.distributed.fsdp import FullyShardedDataParallel
    from torch.distributed.tensor import init_device_mesh
    from torch.distributed.tensor.parallel import ColwiseParallel, parallelize_module

    torch.distributed.init_process_group("gloo", store=torch.distributed.HashStore(), rank=0, world_size=1)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        flattened = FullyShardedDataParallel(nn.Linear(2, 2), device_id=torch.device("cpu"))
    by_column = parallelize_module(nn.Linear(2, 2), init_device_mesh("cpu", (1,)), ColwiseParallel())
    for model, code in ((flattened, "fsdp1"), (by_column, "tensor_parallel")):
        assert refusal_of(TorchState, model, torch.optim.SGD(model.parameters()), None, None) == code
    torch.distributed.destroy_process_group()


def outcome(name):
    try:
        globals()[name]()
    except Exception:
        return traceback.format_exc()
    return None


if __name__ == "__main__":
    warnings.simplefilter("error", UserWarning)
    print(json.dumps({name: outcome(name) for name in sys.argv[1:]}))
